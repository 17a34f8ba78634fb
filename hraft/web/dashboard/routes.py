# mypy: allow-untyped-calls
"""The HTTP routes of the dashboard."""

from collections.abc import Mapping
from typing import Final

from klein import Klein
from twisted.internet.interfaces import IReactorTime

from hraft import limits
from hraft.execution.permissions import READER
from hraft.http.messages import Request, Response
from hraft.http.problems import Problem
from hraft.http.streams import EventStream, StreamedResponse, event_stream_headers
from hraft.metrics import Histogram
from hraft.node import NodeService
from hraft.web.dashboard.feed import Feed, Page
from hraft.web.dashboard.files import FILES, dashboard_file
from hraft.web.dashboard.sampler import MetricsSampler
from hraft.web.parameters import NO_PARAMETERS
from hraft.web.routing import Endpoint

_EVENTS: Final = b"text/event-stream"


class DashboardApi:
    """Serves the static files of the dashboard, and its event stream.

    The files are not secret. They require authentication only so that the browser asks for the password before the page loads.
    """

    app = Klein()
    is_open_after_removal = True

    def __init__(
        self,
        node: NodeService,
        clock: IReactorTime,
        writes: Histogram,
        join_answers: Mapping[str, str],
        pages_count: int = limits.EVENT_STREAMS_COUNT,
    ) -> None:
        """Create the feed that updates the open pages.

        `writes` is the latency histogram of the writes that this node has answered. `join_answers` maps each address in --join to
        its last response. `pages_count` limits the number of open pages.
        """
        self.feed = Feed(clock, MetricsSampler(node, clock, writes, join_answers), lambda: node.event_history, pages_count)

    def stop(self) -> None:
        """Disconnect all pages."""
        self.feed.stop()

    @app.route("/", methods=["GET"])
    @app.route("/dashboard/<name>", methods=["GET"])
    @Endpoint(READER, is_open_after_removal=True)
    def file(self, request: Request, name: bytes = b"") -> Response:
        if request.path not in FILES:
            raise Problem(404, "not_found", "this dashboard file does not exist")
        return dashboard_file(request)

    @app.route("/v1/events", methods=["GET"])
    @Endpoint(
        READER,
        "The state of this node and its cluster every second, and events, as server-sent events",
        responses={200: str},
        problems=("too_many_streams",),
        is_open_after_removal=True,
    )
    def events(self, request: Request) -> Response:
        NO_PARAMETERS.of(request)
        self.feed.check()

        def begin(response: StreamedResponse) -> None:
            EventStream[Page](response, self.feed, self.feed.add)

        return Response(200, event_stream_headers(_EVENTS), stream=begin)
