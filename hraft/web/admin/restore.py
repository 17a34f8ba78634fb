"""Serves /v1/restore, through which `hraft restore` replaces the data of a running cluster (see `hraft.kv.restore`).

Only that command is meant to send the steps, because it verifies and prepares the backup.
"""

from collections.abc import Callable
from typing import Final, cast

import msgspec
from klein import Klein
from twisted.logger import Logger

from hraft.errors import RestoreRefused
from hraft.execution.permissions import ADMIN
from hraft.execution.plans import Call, Plan, Write
from hraft.http.messages import Request, Response
from hraft.kv.commands import FinishRestore, RestoreStep
from hraft.kv.store import KeyValueStore
from hraft.node import NodeService
from hraft.node_status import MemberRoom, RestoreConditions, RestoreProgress
from hraft.web.bodies import decoded, json_response
from hraft.web.parameters import NO_PARAMETERS, Bytes, QueryParameters
from hraft.web.routing import Endpoint

INTO: Final = Bytes("into", "the id of this cluster")
_STEP: Final = QueryParameters((INTO,))
_steps: Final[msgspec.json.Decoder[RestoreStep]] = msgspec.json.Decoder(RestoreStep)
_log = Logger()


class RestoreApi:
    """The endpoints for `hraft restore`. As an observer of the node, this object calls `when_restored` after each restore."""

    app = Klein()

    def __init__(self, node: NodeService, wall_seconds: Callable[[], float], when_restored: Callable[[], None]) -> None:
        self._node = node
        self._wall_seconds = wall_seconds
        self._when_restored = when_restored
        self._seen_upload = self._last_upload()
        node.observe(self)

    @app.route("/v1/restore", methods=["GET"])
    @Endpoint(ADMIN, "What `hraft restore` checks before it begins", responses={200: RestoreConditions})
    def get(self, request: Request) -> Plan[Response]:
        """Return the time of this node, and how much room the members have."""
        NO_PARAMETERS.of(request)

        def conditions(node: NodeService) -> Response:
            members = [MemberRoom(name, *sizes) for name, sizes in sorted(node.size_limits().items())]
            return json_response(RestoreConditions(self._wall_seconds(), members))

        return Call(conditions)

    @app.route("/v1/restore", methods=["POST"])
    @Endpoint(ADMIN, "A step of `hraft restore`", _STEP, None, {200: RestoreProgress}, ("restore_refused", "upgrade_needed"))
    def post(self, request: Request) -> Plan[Response]:
        """Begin a restore, upload a part of a backup, or replace the data. Each step is safe to retry."""
        if INTO.of(_STEP.of(request)) != self._node.cluster_id.encode():
            raise RestoreRefused("this node belongs to another cluster than the one that ?into= names")
        step = decoded(_steps, request.body, "a step of `hraft restore`")

        def progress(_: object) -> Response:
            return json_response(RestoreProgress(self._last_upload() == step.lease))

        return Write(step, progress, waits_until_applied=isinstance(step, FinishRestore))

    def _last_upload(self) -> int:
        return cast(KeyValueStore, self._node.state_machine)._keyspace.origin.upload

    # --- notifications ---------------------------------------------------------------------------

    def applied(self) -> None:
        upload = self._last_upload()
        if upload == self._seen_upload:
            return
        self._seen_upload = upload
        _log.warn("{node}: the keys were replaced with those of a backup", node=self._node.node_id)
        # Without a snapshot, a restarted node would report its former fingerprint until it has applied the restore again.
        self._node.snapshot_soon()
        self._when_restored()

    def leading(self, term: int | None) -> None:
        """Ignore a change of leadership."""
