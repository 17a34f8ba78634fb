"""What mypy must accept in a program, and what it must reject: it reports each `type: ignore` that is not needed."""

from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from hraft import AsyncioClient, BlockingClient, BlockingMirror, Compare, Mirror


@dataclass
class Settings:
    page_size: int = 20
    dark: bool = False


async def with_asyncio(client: AsyncioClient) -> int:
    await client.put("a", "1", ttl_seconds=timedelta(minutes=1))
    flags: Mirror = client.mirror("flags/")
    async with flags, client.mirror("web/", model=Settings, cache=Path("web.cache")) as settings:
        await settings.sync()
        _ = settings.value.typo  # type: ignore[attr-defined]
        return settings.value.page_size


def with_threads(client: BlockingClient) -> bool:
    flags: BlockingMirror = client.mirror("flags/", cache=Path("flags.cache"))
    with flags, client.mirror("web/", model=Settings, cache="web.cache") as settings, client.elect("a").observe() as leaders:
        _ = settings.value.typo, next(leaders)  # type: ignore[attr-defined]
        return settings.value.dark


def with_comparisons(client: BlockingClient) -> None:
    client.txn([Compare("a").version == 1, Compare("a").value != "1", Compare("a").value < b"1"])
    client.txn([Compare("a").version == "1"])  # type: ignore[list-item]
    client.txn([Compare("a").value > 1])  # type: ignore[operator]
