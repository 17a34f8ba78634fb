"""What a scenario receives and yields."""

from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Job:
    """One measurement. If the feature needs keys, `size` of them exist with `prefix`."""

    feature: str
    interface: str
    size: int
    prefix: str
    #: The revision at which the first fresh key was written, as etcd's API counts.
    first_revision: int
    #: A file name that no other job has.
    file: str
    port: int
    pids: list[int]

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def key(self) -> str:
        return f"{self.prefix}000000"

    @property
    def keys(self) -> list[str]:
        return [f"{self.prefix}{number:06}" for number in range(self.size)]


#: The work to time. If it returns an awaitable, that is awaited.
type Call = Callable[[], object]
#: A generator that prepares the work, yields it once, and then cleans up.
type Scenario = Callable[[Job], AsyncGenerator[Call]]
