"""Nodes that begin a cluster, leave it, or are removed from it. Data only, see `planted_bug`."""

from tests.release.planted.planted_bug import bug

_TWO_LINES = "only possible if addresses move to other directories, which no test does"
_SIMULATED = "--bootstrap-expect is not simulated"

REMOVED = (
    bug(
        "M12a",
        "a removed node never learns of its removal",
        "node/membership",
        "        if node_id not in self._applier.configuration.removed:\n",
        "        if True:\n",
        unseen="the removed node does no harm",
    ),
    bug(
        "M12b",
        "a node learns of its removal before that is committed",
        "node/membership",
        "        if node_id not in self._applier.configuration.removed:\n",
        "        if node_id not in self._node.configuration.removed:\n",
    ),
    bug(
        "M12c",
        "a removed node continues to serve clients",
        "node/service",
        "        if self.removal is not None:\n            raise self.removal\n",
        "        self._closed_reason = self._closed_reason if self.removal is None else ''\n",
        unseen="it returns data from before its removal",
    ),
    bug(
        "M12d",
        "a removed node forgets its removal after a restart",
        "node/service",
        "        if self._removed_index is None:\n            runtime",
        "        if True:\n            runtime",
        unseen="the other nodes reject it again",
    ),
    bug(
        "M12e",
        "a removed node is accepted in the handshake",
        "peers/listener",
        "        if index is not None:\n",
        "        if False:\n",
        unseen="connections are not simulated",
    ),
    bug(
        "M22",
        "a leader that was paused removes members because of its own pause",
        "node/membership",
        "min(now - self._checked_at, _STALL_SECONDS)",
        "now - self._checked_at",
        unseen="--reap-after is not simulated",
    ),
)

FOUNDING = (
    bug(
        "M21a",
        "any node can create the cluster",
        "server/bootstrap",
        "        if ids[0] != self._me.node_id:\n",
        "        if False:\n",
        unseen=_SIMULATED,
    ),
    bug(
        "M21b",
        "a cluster is created while a node is missing",
        "server/bootstrap",
        "        if len(views) < len(answers) or len(views) != self._expected_count:\n",
        "        if len(views) < 2:\n",
        unseen=_SIMULATED,
    ),
    bug(
        "M21c",
        "a cluster is created before all nodes see each other",
        "server/bootstrap",
        " and view.sees != ids)\n",
        " and False)\n",
        unseen=_TWO_LINES,
    ),
    bug(
        "M21d",
        "a node creates a cluster although it has accepted another node as the creator",
        "server/bootstrap",
        "        if self._founder not in (None, ids[0]):\n",
        "        if False:\n",
        unseen=_TWO_LINES,
    ),
    bug(
        "M21e",
        "the node that creates the cluster reports that it has none",
        "server/bootstrap",
        "self._me.life, self._has_founded,",
        "self._me.life, False,",
        unseen=_SIMULATED,
    ),
    bug(
        "M21f",
        "the 404 of a proxy is treated as the response of a member",
        "server/join_client",
        '        if answer.body.get("code") in _ERRORS_OF_MEMBERS:\n',
        "        if answer.code == 404:\n",
        unseen=_SIMULATED,
    ),
    bug(
        "M21g",
        "a stopped service continues to send join requests",
        "server/join_client",
        "        except CancelledError:\n            raise\n",
        "",
        unseen=_SIMULATED,
    ),
)
