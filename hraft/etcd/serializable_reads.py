"""Plans for serializable reads, which a node answers from its own data."""

from collections.abc import Callable
from contextlib import suppress

from hraft.errors import HraftError
from hraft.execution.permissions import Touch
from hraft.execution.plans import LOCAL, Answer, Call, Read
from hraft.kv.store import KeyValueStore
from hraft.node import NodeService


def serializable_read[T](touches: tuple[Touch, ...], answer: Callable[[KeyValueStore], Answer[T]], revision: int) -> Read[T]:
    """Return the plan for a read whose highest etcd revision is `revision`, where 0 stands for the current revision.

    A client may name a revision that another node has just acknowledged, and that this node has not applied yet. So a node that
    has a leader catches up first. If that fails, `answer` reports the future revision.
    """
    read = Read(touches, answer, LOCAL)
    if revision <= 0:
        return read

    async def catch_up(node: NodeService) -> Read[T]:
        if node.can_reach_leader:
            with suppress(HraftError):
                await node.confirm_read()
        return read

    def answer_or_catch_up(store: KeyValueStore) -> Answer[T]:
        if revision <= store.revision + 1:  # An etcd revision is one higher than the store's.
            return answer(store)
        return Call(catch_up)

    return Read(touches, answer_or_catch_up, LOCAL)
