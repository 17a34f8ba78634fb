"""The access log and the limits of the HTTP port. The tests with whole nodes cover the API that the port serves."""

import stat
from unittest.mock import Mock, patch

import pytest

from hraft.errors import HraftError
from hraft.etcd.gateway import EtcdApi
from hraft.server.http_api import HttpApi
from hraft.server.monitoring import Monitoring
from hraft.server.process.memory_limit import MemoryShares
from hraft.server.security import NodeCertificates
from tests.support.manual_thread import NullReactor
from tests.support.options import parse
from tests.support.requirements import needs_posix
from tests.support.web_doubles import FakeLeaseClock, FakeNode


@pytest.fixture
def api():
    reactor = NullReactor()
    return HttpApi(
        reactor, MemoryShares(2**30), 4096, Monitoring(reactor, 0.1, None), NodeCertificates(reactor, parse("--inmem"))
    )


def test_etcd_responses_are_limited_to_a_twelfth_of_the_memory(api):
    node = FakeNode(is_fresh=True)
    with patch("hraft.server.http_api.EtcdApi", wraps=EtcdApi) as gateway:
        api.serve(node, Mock(), FakeLeaseClock(node), Mock(serves_etcd=True), Mock(), Mock())
    service, _ = gateway.call_args.args
    assert 2**30 // 12 == service.response_limit_bytes


@needs_posix
def test_only_the_owner_can_read_the_access_log(api, tmp_path):
    api.open_access_log(str(tmp_path / "access.log"))
    assert 0o600 == stat.S_IMODE((tmp_path / "access.log").stat().st_mode)


def test_an_access_log_that_cannot_be_opened_is_named_by_its_option(api, tmp_path):
    with pytest.raises(HraftError, match="--access-log: "):
        api.open_access_log(str(tmp_path / "missing" / "access.log"))
