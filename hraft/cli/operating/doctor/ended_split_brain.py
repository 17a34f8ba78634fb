"""What `hraft doctor` reports after a pause has ended because the other cluster no longer responds.

The nodes cannot tell whether the operator has stopped the other cluster on purpose, or whether it has crashed or was restarted.
So the data directories of the other cluster may have the only copy of acknowledged writes, and no advice may lead to their loss.
"""

from collections.abc import Sequence
from typing import Final

from hraft.cli.operating.doctor.findings import Finding, Level
from hraft.cli.operating.doctor.node_reports import NodeReport, by_cluster, former_other_urls
from hraft.cli.operating.doctor.split_brain import MANUAL, START_RECOVERED_NODE
from hraft.net.addresses import place_of

_KEEP: Final = (
    "Keep the data directory of each node of the other cluster, even if you replace the node: it may have the only copy of "
    f"acknowledged writes. `hraft log replay DIR` shows its keys: {MANUAL}"
)
_CHOICES: Final = (
    "If you meant to keep the other cluster, stop all nodes of this cluster, and rename the data directory DIR of each node of "
    "both clusters to OLD. Choose the node of the other cluster for which `hraft recover OLD` prints the highest term, and then "
    "the highest entry. There, run `hraft recover OLD DIR`, and with systemd `chown -R hraft: DIR`. "
    f"{START_RECOVERED_NODE} Then start all other nodes with its address in --join: docs/operate/backups.md#quorum-lost",
    "If you meant to keep this cluster, move the directories of the other cluster away. Run `hraft members replace` for each of "
    "its nodes that is a member here, and start its nodes with empty directories and --join. But if the other cluster is the "
    "later one and has granted locks, recover this cluster instead, or fencing tokens decrease.",
    "If the other cluster is a staging copy, correct --join on all nodes, and restart them, before you start the copy again.",
)


def findings_of_ended_split_brain(reports: Sequence[NodeReport]) -> list[Finding]:
    """Return a note about the addresses at which a split brain has ended, or an empty list if there are none.

    The note has the level OK, because the cluster works, and the operator may have ended the split brain on purpose.
    """
    addresses = _addresses(reports)
    if not addresses:
        return []
    seen = f"a split brain has ended: this cluster was paused until another cluster stopped responding at {addresses}"
    # While several clusters still respond, the split brain check prints the steps for choosing between them.
    choices = _CHOICES if len(by_cluster(reports)) == 1 else ()
    return [Finding(Level.OK, "cluster", "all", seen=seen, advice=_KEEP, more_advice=choices)]


def advice_after_split_brain(reports: Sequence[NodeReport]) -> str:
    """Return a caution for advice that may lead to replacing a node, or "" if no split brain has ended."""
    addresses = _addresses(reports)
    return addresses and f"keep the data directory at {addresses}, where a split brain has ended (see the check `cluster` below)"


def _addresses(reports: Sequence[NodeReport]) -> str:
    return ", ".join(map(place_of, former_other_urls(reports)))
