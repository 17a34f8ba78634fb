"""One long-running program for each of the three clients, whose steps a test chooses."""

import re
import subprocess
import sys

from hraft.client.mirrors import cache_format
from tests.support.processes import wait_until

LOCK_SECONDS = 30
#: Executes each step that the test creates a file for, and writes the result to another file.
ASYNCIO = """
import asyncio, logging, os, sys
from pathlib import Path
from hraft import AsyncioClient, ClientError

logging.basicConfig(level=logging.WARNING)
endpoints, name = sys.argv[1:]

async def count(client):
    return await client.increment(f"{name}/counter")

async def read(client):
    return (await client.get(f"{name}/counter")).text

async def fence(client):
    async with client.lock(f"{name}-lock") as hold:
        return hold.revision

async def acquire(client):
    global lock
    lock = client.lock(f"{name}-held", ttl_seconds=LOCK_SECONDS)
    await lock.acquire()

async def is_held(client):
    return lock.is_held

async def release(client):
    await lock.release()

async def mirrored(client):
    return {key: pair.text for key, pair in mirror.items()}.get("counter")

async def job(client):
    async with client.once(f"{name}-job", "2027-01") as run:
        return bool(run)

async def result_of(step, client):
    try:
        return str(await step(client))
    except ClientError as error:
        return f"{type(error).__name__}: {error}"

async def main():
    global mirror
    async with AsyncioClient(endpoints) as client, AsyncioClient(endpoints) as reader:
        async with reader.mirror(f"{name}/", cache=f"{name}.cache") as mirror:
            for number in range(1_000_000):
                request = Path(f"{name}.{number}.step")
                while not request.exists():
                    await asyncio.sleep(0.02)
                step = request.read_text()
                is_in_child = step.startswith("fork ")
                if is_in_child and os.fork():
                    continue
                result = await result_of(globals()[step.removeprefix("fork ")], client)
                request.with_suffix(".new").write_text(result)
                request.with_suffix(".new").rename(request.with_suffix(".result"))
                if is_in_child:
                    os._exit(0)

asyncio.run(main())
""".replace("LOCK_SECONDS", str(LOCK_SECONDS))
PROGRAMS = {
    "asyncio": ASYNCIO,
    "blocking": re.sub(r"async |await |asyncio\.run", "", ASYNCIO)
    .replace("AsyncioClient", "BlockingClient")
    .replace("asyncio", "time"),
    "twisted": ASYNCIO.replace("AsyncioClient", "TwistedClient")
    .replace("import asyncio,", "from twisted.internet import defer, reactor, task\nimport")
    .replace("asyncio.sleep(", "task.deferLater(reactor, ")
    .replace("asyncio.run(main())", "task.react(lambda reactor: defer.ensureDeferred(main()))"),
}


class Programs:
    """One running program for each of the three clients."""

    def __init__(self, cluster, nodes, stack):
        self._folder = cluster.folder
        self._steps_counts = dict.fromkeys(PROGRAMS, 0)
        endpoints = ",".join(node.http_address for node in nodes)
        for name, source in PROGRAMS.items():
            log = stack.enter_context((self._folder / f"{name}.log").open("wb"))
            command = [sys.executable, "-c", source, endpoints, name]
            process = subprocess.Popen(command, cwd=self._folder, env=cluster.environment, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

    def run(self, step, names=tuple(PROGRAMS)):
        """Let the programs execute a step at the same time, and return their results."""
        results = []
        for name in names:
            request = self._folder / f"{name}.{self._steps_counts[name]}.step"
            self._steps_counts[name] += 1
            request.with_suffix(".next").write_text(step)
            request.with_suffix(".next").rename(request)
            results.append(request.with_suffix(".result"))
        wait_until(lambda: all(path.exists() for path in results), f"the programs execute {step!r}")
        return [path.read_text() for path in results]

    def wait_for(self, step, result):
        """Repeat a step until it has this result in all programs."""
        wait_until(lambda: self.run(step) == [result] * len(PROGRAMS), f"the step {step!r} returns {result}")

    def cached_values(self):
        """Return the values in the cache files that exist."""
        values = []
        for path in self._folder.glob("*.cache"):
            _, lines = cache_format.split(path.read_bytes(), f"{path.stem}/".encode())
            values += [pair.text for pair in cache_format.decode_pairs(lines)]
        return values

    def have_logged(self, words):
        """Return for each program whether its log has these words."""
        return [words in (self._folder / f"{name}.log").read_text() for name in PROGRAMS]


def hraft(cluster, *words):
    command = [sys.executable, "-m", "hraft", *map(str, words)]
    subprocess.run(command, cwd=cluster.folder, env=cluster.environment, check=True, capture_output=True, timeout=120)
