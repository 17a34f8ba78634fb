"""Makes each write in the etcd API wait until this node has applied it.

etcd responds to a write only after the member that received the request has applied the write. Clients rely on this: they expect
serializable reads to show their own writes, and they expect revisions never to decrease. Because the writes wait, a response that
is built from this node's local data meets these expectations without waiting itself. This holds for serializable reads, hashes
and the status.

If a follower cannot apply a committed write within 5 s, the call fails with "request timed out", although the write has taken
effect.
"""

from collections.abc import Callable

from hraft.execution.plans import Answer, Write
from hraft.kv.commands import Command
from hraft.kv.results import Result


def applied_write[T](command: Command, answer: Callable[[Result], Answer[T]]) -> Write[T]:
    """Return a plan that commits `command`, waits until this node has applied it, and then calls `answer` with the result."""
    return Write(command, answer, waits_until_applied=True)
