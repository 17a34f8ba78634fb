"""The access log of the HTTP port. The tests with whole nodes cover the API that the port serves."""

import stat

import pytest

from hraft.errors import HraftError
from hraft.server.http_api import HttpApi
from hraft.server.monitoring import Monitoring
from hraft.server.process.memory_limit import MemoryShares
from hraft.server.security import NodeCertificates
from tests.support.manual_thread import NullReactor
from tests.support.options import parse
from tests.support.requirements import needs_posix


@pytest.fixture
def api():
    reactor = NullReactor()
    return HttpApi(
        reactor, MemoryShares(2**30), 4096, Monitoring(reactor, 0.1, None), NodeCertificates(reactor, parse("--inmem"))
    )


@needs_posix
def test_only_the_owner_can_read_the_access_log(api, tmp_path):
    api.open_access_log(str(tmp_path / "access.log"))
    assert 0o600 == stat.S_IMODE((tmp_path / "access.log").stat().st_mode)


def test_an_access_log_that_cannot_be_opened_is_named_by_its_option(api, tmp_path):
    with pytest.raises(HraftError, match="--access-log: "):
        api.open_access_log(str(tmp_path / "missing" / "access.log"))
