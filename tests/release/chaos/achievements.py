"""What the Python clients must have done in a chaos run. A history with few successful calls contradicts no model."""

from collections import Counter
from collections.abc import Mapping

from tests.release.chaos.model import DATA, NOT_DONE, OK, TTL_SECONDS, UNKNOWN, History
from tests.release.chaos.relays import LOSSES

#: Each client must have completed each of these calls, with and without a session.
KINDS = ("put", "put-if", "txn", "increment", "leased-put", "get", "range", "mirror", "watch")


def missing(history: History, losses: Mapping[str, Counter[str]]) -> list[str]:
    """Return the situations that have not occurred. `losses` has the lost responses of each program."""
    calls = list(history.calls)
    succeeded = {(call.client, call.kind) for call in calls if call.outcome == OK and call.result is not None}
    in_doubt = {call.client for call in calls if call.outcome == UNKNOWN and call.ended_at != float("inf")}
    found = []
    for program, lost in losses.items():
        found += [f"response lost by {loss} for {program}" for loss in LOSSES if not lost[loss]]
        clients = (f"{program} with session", f"{program} without session")
        for client in clients:
            found += [f"{kind} by {client}" for kind in KINDS if (client, kind) not in succeeded]
        # All workers compete for one lock, so a single client can wait long for its turn.
        if not any((client, "fenced-put") in succeeded for client in clients):
            found.append(f"fenced write by {program}")
        if f"{program} without session" not in in_doubt:
            found.append(f"unknown outcome for {program} without session")
    if not any(call.fence is not None and call.outcome == OK and call.result is None for call in calls):
        found.append("write with an old fencing token")
    acquired_at = {call.result: call.ended_at for call in calls if call.kind == "acquire" and call.outcome == OK}
    fenced = [call for call in calls if call.kind == "fenced-put" and call.outcome == OK and call.fence in acquired_at]
    if not any(call.began_at > acquired_at[call.fence] + TTL_SECONDS for call in fenced):
        found.append("fenced write after a renewal")
    if not any(call.kind == "is-held" and call.outcome == NOT_DONE for call in calls):
        found.append("lost lock")
    revoked = {call.lease for call in calls if call.kind == "revoke"}
    left_alone = {f"{DATA}leased{call.lease}" for call in calls if call.lease not in revoked}
    if not any(record is None and key in left_alone for change in list(history.order) for key, record in change.events.items()):
        found.append("expired lease")
    return found
