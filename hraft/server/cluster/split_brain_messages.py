"""The texts that tell the operator what a node does in a split brain, and which step loses no data."""

from datetime import UTC, datetime
from typing import Final

from hraft.cluster_identity import ClusterClaim
from hraft.node.health import RESTART_WARNING
from hraft.server.cluster.split_brain_rule import Action, action_after_restart, is_in_use, is_related
from hraft.storage.directory import PAUSED_NAME, ways_out_of_lost_data

MANUAL: Final = "docs/operate/split-brain.md"


def pause_reason(address: str) -> str:
    """Return the error message for clients of a node that pauses or waits. Unauthenticated clients can read this text."""
    return (
        f"split brain: another cluster responds at {address}, so this node serves no clients until one of the two clusters is "
        f"stopped; {RESTART_WARNING}; run `hraft doctor`, and see {MANUAL}"
    )


def foreign_dial_message(dialler: str, is_paused: bool) -> str:
    """Return the message of a sole member that another cluster dials by its name. Unauthenticated clients can read this text."""
    effect = "so this node serves no clients" if is_paused else "but this node keeps serving, because clients have written to it"
    return f"node {dialler} expects this node to be a member of another cluster, {effect}"


def foreign_dial_advice(is_paused: bool, has_directory: bool, may_be_used: bool) -> str:
    """Return the advice that follows `foreign_dial_message`."""
    if not is_paused:
        last_step = ""
    elif has_directory:
        last_step = f", delete {PAUSED_NAME} in this node's data directory, and restart this node"
    else:
        last_step = ", and restart this node"
    return ways_out_of_lost_data(last_step, may_be_used)


def consequence(own: ClusterClaim, other: ClusterClaim, is_paused: bool) -> str:
    """Return the last part of the alarm message: whether the two clusters share their origin, and whether this node serves."""
    origin = "which comes from the same data" if is_related(own, other) else "which is unrelated"
    if is_paused and own.is_serving:
        # A cluster counts as serving once it has had a leader, even if no client has reached it.
        return f"{origin}; both were ready to serve clients, so this node pauses until one of the clusters is stopped"
    if is_paused:
        return f"{origin}; this node waits, and serves no clients until one of the clusters is stopped"
    serving = f"{origin}; this node keeps serving clients"
    action = action_after_restart(own, other)
    if action is Action.PAUSE:
        return f"{serving}, but after a restart of all its nodes, this cluster will wait for as long as the other one responds"
    if action is Action.SHUT_DOWN:
        return f"{serving}, but it will shut down if it is restarted while the other cluster responds"
    return serving


def shutdown_advice(own: ClusterClaim, other: ClusterClaim) -> str:
    """Return what the operator can do after this node has shut down because of the cluster `other`."""
    if not is_related(own, other):
        return (
            "keep this directory. To continue with its cluster, correct or omit --join, or stop the other node if it was started "
            "without --join by mistake. To join the other cluster, use an empty data directory and a new --id"
        )
    # An unused restore also needs its directory, because its backup may have writes that the other cluster lacks.
    keep = "Keep this directory: it may have writes that the other cluster lacks."
    has_own_writes = own.is_restored and is_in_use(own, towards=other)
    if has_own_writes:
        keep = "KEEP THIS DIRECTORY: it may have the only copy of the writes that its cluster has acknowledged."
    choices = [
        "To join the other cluster, move this directory away, run `hraft members replace` if this node was a member there, and "
        "start the node with an empty data directory.",
        "To continue with this data, stop all nodes of the other cluster, and run `hraft recover`.",
    ]
    if has_own_writes and other.recovered_from != own.cluster:
        choices.reverse()
    sentences = [
        "both come from the same data, and only one may serve.",
        keep,
        "No node will start with this directory again.",
        *_origins(own, other),
        "Run `hraft doctor` before you choose a cluster.",
        *choices,
        "For a staging copy, run `hraft recover`, and remove that cluster's addresses from --join.",
        f"See {MANUAL}",
    ]
    return " ".join(sentences)


def _origins(own: ClusterClaim, other: ClusterClaim) -> list[str]:
    """Return a sentence for each of the two clusters that comes from a restore or a recovery."""
    if own.cluster == other.cluster:
        return []
    sentences = []
    if other.recovered_from == own.cluster:
        sentences.append(f"The other cluster is newer: it was recovered from this cluster{_when(other)}.")
    elif other.is_restored:
        sentences.append(f"The other cluster was restored or recovered{_when(other)}.")
    if own.is_restored:
        sentences.append(f"This cluster was restored or recovered{_when(own)}.")
    return sentences


def _when(claim: ClusterClaim) -> str:
    """Return the time of a cluster's restore or recovery as the end of a sentence, or an empty string if it is unknown."""
    if claim.restored_at_seconds is None:
        return ""
    try:
        return f" on {datetime.fromtimestamp(claim.restored_at_seconds, UTC):%Y-%m-%d at %H:%M:%S} UTC"
    except OverflowError, OSError, ValueError:
        return ""
