"""One line a minute reports the slow writes."""

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraft.execution.permissions import ADMIN, READER, WRITER
from hraft.http.messages import Response
from hraft.metrics import DiskCounters
from hraft.server.slow_writes import SlowWriteLog
from hraft.web.routing import Endpoint, HttpCounters


def test_each_minute_reports_its_own_slow_writes_and_its_longest_sync():
    def answer(seconds, endpoint, is_read=False):
        counters.add("/", "POST", is_read, endpoint).answered(Response(200), clock.seconds() - seconds)

    def minute():
        with capturedLogs() as events:
            for _ in range(60):
                clock.advance(1)
                log.ticked()
        return list(map(formatEvent, events))

    disk = DiskCounters((clock := Clock()).seconds)
    log = SlowWriteLog(clock.seconds, disk)
    counters = HttpCounters(clock.seconds, log.add)
    disk.synced(-9)
    answer(9, Endpoint(READER), is_read=True)
    for endpoint in (Endpoint(WRITER, may_wait=True), Endpoint(WRITER, has_parts=True), Endpoint(ADMIN)):
        answer(9, endpoint)
    assert [] == minute()
    for seconds in (1, 3, 2):
        answer(seconds, Endpoint(WRITER))
        disk.synced(clock.seconds() - seconds / 2)
    line = "slow writes: 2 took more than 1 s in the last minute, the longest 3.0 s; "
    line += "on this node, the longest disk sync took 1.500 s"
    assert [line] == minute()
    assert [] == minute()
