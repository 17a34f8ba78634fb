"""Real clients renew their leases on real nodes that are too busy to start ordinary TLS connections."""

import ssl
import sys

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet.defer import maybeDeferred

from tests.support import certificates
from tests.support.client_runners import RUNNERS
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_linux

pytestmark = [pytest.mark.integration, needs_linux]

#: Runs `twist`. While the file in the first argument exists, an ordinary connection never gets its turn.
BUSY_TWIST = """
import math, os, runpy, sys
from unittest.mock import patch
path = sys.argv.pop(1)
patch("hraft.net.accept_pacing.LATE_TURNS_COUNT", math.inf).start()
patch("hraft.net.accept_pacing.AcceptPacing.interval_turns", lambda _: math.inf if os.path.exists(path) else 1).start()
runpy.run_module("twisted", run_name="__main__")
"""


@pytest.mark.parametrize("kind", RUNNERS)
@ensureDeferred
async def test_a_lease_survives_the_loss_of_the_only_endpoint(cluster, tmp_path, monkeypatch, kind):
    async def program(client):
        async with client:
            lease = await client.lease(600)
            overload.touch()
            replica.kill()
            assert 600 == (await client.renew(lease.id)).ttl_seconds

    monkeypatch.setattr("hraft.client.routing.scope.CLIENT_REFUSED_SECONDS", PATIENCE_SECONDS)
    for module in ("overload", "clusters", "probes"):
        monkeypatch.setattr(f"hraft.client.routing.{module}.CLIENT_MEMBER_CHECK_SECONDS", PATIENCE_SECONDS)
    made, ca, overload = certificates.node("localhost"), certificates.ca(), tmp_path / "overload"
    cluster.context = ssl.create_default_context(cafile=ca)
    cluster.certificates_of = lambda _: [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={ca}"]
    cluster.twist = [sys.executable, "-c", BUSY_TWIST, str(overload)]
    replica = cluster.node("--inmem", "--learner", join=cluster.start(1, "--inmem")).start().wait_until_started()
    await maybeDeferred(RUNNERS[kind], program, f"https://{replica.http_address}", cacert=ca, deadline_seconds=PATIENCE_SECONDS)
