"""TLS works in a program whose `ssl.SSLContext` is replaced by truststore, as pip-system-certs does in each program."""

import ssl
import subprocess
import sys

import pytest

from tests.support import certificates
from tests.support.processes import PATIENCE_SECONDS

pytestmark = pytest.mark.integration

PROGRAMS = {
    "blocking": """
with hraft.BlockingClient() as client, client.lock("a"):
    print(client.get("colour").text)
""",
    "asyncio": """
import asyncio
async def main():
    async with hraft.AsyncioClient() as client, client.lock("a"):
        print((await client.get("colour")).text)
asyncio.run(main())
""",
    "twisted": """
from twisted.internet.task import react
async def main(reactor):
    async with hraft.TwistedClient() as client, client.lock("a"):
        print((await client.get("colour")).text)
react(main)
""",
    "command": """
import runpy, sys
sys.argv = ["hraft", "get", "colour"]
runpy.run_module("hraft", run_name="__main__")
""",
}


@pytest.mark.parametrize("kind", PROGRAMS)
def test_a_client_connects_with_its_own_or_the_systems_authorities(cluster, kind):
    files = certificates.node("localhost")
    cluster.context = ssl.create_default_context(cafile=certificates.ca())
    [node] = cluster.start(1, f"--cert={files.certificate}", f"--key={files.key}", f"--cacert={certificates.ca()}")
    cluster.write("colour", "red")
    program = f"import truststore\ntruststore.inject_into_ssl()\nimport hraft\n{PROGRAMS[kind]}"
    for variable in ("HRAFT_CACERT", "SSL_CERT_FILE"):
        variables = {**cluster.environment, "HRAFT_ENDPOINTS": f"https://{node.http_address}", variable: certificates.ca()}
        done = subprocess.run(
            [sys.executable, "-c", program], env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS
        )
        assert ("red", "") == (done.stdout.strip(), done.stderr)
