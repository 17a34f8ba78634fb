"""`hraft top`: continuously shows which clients, requests and keys cause the most load on a cluster."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final

import click
import msgspec

from hraft.cli.duration_options import WholeSeconds
from hraft.cli.operating.parallel import in_parallel
from hraft.cli.operating.survey import member_urls
from hraft.cli.printing import counted, print_error, shown
from hraft.cli.session import Session, pass_session
from hraft.client.client import Client
from hraft.client.errors import Forbidden, LoginNeeded
from hraft.errors import HraftError

#: Maps the name of each list in a /v1/requests response, except `slowest`, to its label in the KIND column.
_KINDS: Final = {"clients": "client", "routes": "request", "prefixes": "keys"}
_COLUMNS: Final = ("KIND", "NAME", "PER SECOND", "MEAN", "LONGEST")


@click.command()
@click.option("--seconds", type=WholeSeconds(1, 10), default=2, show_default=True, help="Seconds between updates.")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many updates.  [default: run until Ctrl-C]")
@click.option(
    "--rows", "rows_count", type=click.IntRange(1, 20), default=5, show_default=True, help="Number of rows in each category."
)
@pass_session
def top(session: Session, seconds: int, count: int | None, rows_count: int) -> None:
    """Show which clients, requests and keys keep the nodes busy, and the slowest requests.

    The duration of a request includes waiting for the disks and for other nodes. Watches are not counted. If authentication is
    on, the command requires the admin role.
    """
    # A node responds only after it has counted for that long.
    session.silence_seconds += seconds
    session.node_timeout_seconds += seconds
    session.timeout_seconds += seconds
    session.run(lambda client: _watch(client, session, seconds, count, rows_count))


async def _watch(client: Client, session: Session, seconds: int, count: int | None, rows_count: int) -> None:
    number = 0
    while count is None or number < count:
        number += 1
        nodes, silent = await _ask_all(client, session, seconds)
        merged = _merged(nodes)
        if session.printing.is_json:
            session.printing.document({"nodes": len(nodes), "silent": silent, "seconds": seconds, **merged})
            continue
        if session.printing.is_terminal:
            click.clear()
            total = sum(node["count"] for node in nodes)
            session.printing.line(f"{total / seconds:,.0f} requests per second on {_count(nodes)}{_of(silent)}\n")
        elif silent:
            print_error(f"hraft: counted on {_count(nodes)}{_of(silent)}")
        session.printing.table(_COLUMNS, _rows(merged, seconds, rows_count))


async def _ask_all(client: Client, session: Session, seconds: int) -> tuple[list[dict[str, Any]], list[str]]:
    """Fetch the request statistics of the members. Return the responses, and the names of the members that did not respond.

    Members whose HTTP address is unknown are skipped. If no member responds at its own address, as behind a load balancer, the
    only response is that of the node that responds at the command's endpoint.
    """
    urls = member_urls((await client.cluster()).members)
    endpoint = session.caller.last_url
    answers = in_parallel(_ask_member(client, url, seconds) for url in urls.values())
    silent = [node_id for node_id, answer in zip(urls, answers, strict=True) if answer is None]
    return [answer for answer in answers if answer is not None] or [await _ask(client, endpoint, seconds)], silent


async def _ask_member(client: Client, url: str, seconds: int) -> dict[str, Any] | None:
    """Like `_ask`, but return None if the member does not respond."""
    try:
        return await _ask(client, url, seconds)
    except LoginNeeded, Forbidden:
        raise
    except HraftError:
        return None


async def _ask(client: Client, url: str, seconds: int) -> dict[str, Any]:
    response = await client.ask("GET", "/v1/requests", [("seconds", str(seconds))], endpoint=url)
    found: dict[str, Any] = msgspec.json.decode(response.body)
    return found


def _merged(nodes: Iterable[dict[str, Any]]) -> dict[str, list[dict[str, Any]]]:
    """Add up the request statistics of all nodes."""
    merged: dict[str, list[dict[str, Any]]] = {}
    for kind in _KINDS:
        uses: dict[str, dict[str, Any]] = defaultdict(lambda: {"count": 0, "total_ms": 0.0, "longest_ms": 0.0})
        for node in nodes:
            for each in node[kind]:
                use = uses[each["name"]]
                use["count"] += each["count"]
                use["total_ms"] += each["total_ms"]
                use["longest_ms"] = max(use["longest_ms"], each["longest_ms"])
        merged[kind] = [{"name": name, **use} for name, use in sorted(uses.items(), key=lambda item: -item[1]["count"])]
    merged["slowest"] = sorted((each for node in nodes for each in node["slowest"]), key=lambda each: -float(each["ms"]))
    return merged


def _rows(merged: dict[str, list[dict[str, Any]]], seconds: int, rows_count: int) -> Iterable[tuple[str, ...]]:
    for kind, word in _KINDS.items():
        for use in merged[kind][:rows_count]:
            name, mean_ms = shown(use["name"].encode()), use["total_ms"] / use["count"]
            yield word, name, f"{use['count'] / seconds:,.1f}", f"{mean_ms:.1f} ms", f"{use['longest_ms']:.1f} ms"
    for slow in merged["slowest"][:rows_count]:
        name = shown(f"{slow['method']} {slow['path']} by {slow['client']}: {slow['status']}".encode())
        yield "slow", name, "", "", f"{slow['ms']:.1f} ms"


def _count(nodes: Sequence[object]) -> str:
    return counted(len(nodes), "node")


def _of(silent: list[str]) -> str:
    return f"; this command cannot reach {shown(', '.join(silent).encode())}" if silent else ""
