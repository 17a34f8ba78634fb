"""Put load on a running cluster and return the results. Responses other than 200 are counted, since they invalidate a result."""

import re
import shutil
import statistics
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.support.processes import Node

_POST_SCRIPT = """
local count = 0
request = function()
  count = count + 1
  return wrk.format("POST", "/key", nil, '{"key-' .. (count % 10000) .. '":"a value of thirty-two bytes, yes."}')
end
"""


@dataclass(frozen=True)
class Figure:
    """One measurement: requests per second, latency in milliseconds, and the number of responses other than 200."""

    per_second: float
    median_ms: float
    p99_ms: float
    failed_count: int

    @property
    def tail(self) -> float:
        """Return the 99th percentile as a multiple of the median."""
        return self.p99_ms / self.median_ms if self.median_ms else 0.0


def wrk(node: Node, clients: int, seconds: float) -> Figure:
    """Run this number of clients in parallel that write keys."""
    return wrk_script(node.http_port, _POST_SCRIPT, clients, seconds)


def wrk_script(port: int, script: str, clients: int, seconds: float) -> Figure:
    """Run this number of clients with a script for wrk, in a single thread."""
    program = shutil.which("wrk")
    if program is None:
        raise SystemExit("wrk is not installed; on Debian: apt-get install wrk")
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(script)
        file.flush()
        command = [program, "-t1", f"-c{clients}", f"-d{seconds:g}s", "--latency", "--timeout", "10s", "-s", file.name]
        told = subprocess.run([*command, f"http://127.0.0.1:{port}/"], capture_output=True, text=True, check=True)
    return _read_wrk(told.stdout)


def h2load(port: int, path: str, message: bytes, clients: int, seconds: float) -> Figure:
    """Run this number of clients that repeat a call over gRPC. Check the answer before: a failed call also has the status 200."""
    program = shutil.which("h2load")
    if program is None:
        raise SystemExit("h2load is not installed; on Debian: apt-get install nghttp2-client")
    with tempfile.TemporaryDirectory() as folder:
        body, log = Path(folder) / "body", Path(folder) / "log"
        body.write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
        command = [program, "-t1", f"-c{clients}", f"-D{seconds:g}s", "-d", str(body), f"--log-file={log}"]
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        subprocess.run([*command, *headers, f"http://127.0.0.1:{port}{path}"], stdout=subprocess.DEVNULL, check=True)
        rows = [line.split("\t") for line in log.read_text().splitlines()]
    times = sorted(int(row[2]) / 1000 for row in rows)
    failed_count = sum(row[1] != "200" for row in rows)
    return Figure(len(rows) / seconds, statistics.median(times), times[int(0.99 * len(times))], failed_count)


def _read_wrk(told: str) -> Figure:
    def number(pattern: str) -> str:
        found = re.search(pattern, told)
        return found.group(1) if found else "0"

    failed = int(number(r"Non-2xx or 3xx responses: (\d+)"))
    errors = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)", told)
    failed += sum(map(int, errors.groups())) if errors else 0
    return Figure(
        float(number(r"Requests/sec:\s+([\d.]+)")), _ms(number(r"50%\s+([\d.]+\w+)")), _ms(number(r"99%\s+([\d.]+\w+)")), failed
    )


def _ms(text: str) -> float:
    value, unit = re.fullmatch(r"([\d.]+)([a-z]*)", text).groups()  # type: ignore[union-attr]
    return float(value) * {"us": 0.001, "ms": 1.0, "s": 1000.0, "": 0.0}[unit]
