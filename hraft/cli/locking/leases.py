"""The `hraft lease` commands, which grant, renew, show, list and revoke leases."""

from typing import Any

import click

from hraft.cli.duration_options import WholeSeconds
from hraft.cli.lease_ids import LeaseId
from hraft.cli.printing import counted, field, shown
from hraft.cli.session import Session, pass_session
from hraft.client.calls import calls_of
from hraft.client.client import Client
from hraft.client.errors import LeaseLost
from hraft.client.recipes.lease_keeper import LeaseKeeper

_id = click.argument("lease", type=LeaseId())


@click.group()
def lease() -> None:
    """Manage leases. When a lease expires, its keys are deleted."""


@lease.command()
@click.argument("ttl", type=WholeSeconds(min=1))
@pass_session
def grant(session: Session, ttl: int) -> None:
    """Grant a lease and print its id. TTL is the lease's time to live, such as 60 (seconds) or 5m."""

    async def body(client: Client) -> Any:
        return await client.lease(ttl)

    granted = session.run(body)
    session.printing.result({"id": granted.id, "ttl": granted.ttl_seconds}, str(granted.id))


@lease.command()
@_id
@click.option("--once", is_flag=True, help="Renew the lease once and exit.")
@pass_session
def keep(session: Session, lease: int, once: bool) -> None:
    """Renew LEASE until Ctrl-C; exit code 6 if it has expired."""

    async def body(client: Client) -> None:
        asked_at = session.caller.driver.seconds()
        times = await client.renew(lease)
        _print_times(session, times)
        if not once:
            calls = calls_of(client)
            keeper = LeaseKeeper(calls, lease, times.ttl_seconds, asked_at, calls.scope.child())
            keeper.start_keepalive()
            await keeper.ended()
            raise LeaseLost(f"lease {lease} has expired")

    session.run(body)


@lease.command()
@_id
@pass_session
def show(session: Session, lease: int) -> None:
    """Show the time until LEASE expires, and list its keys."""

    async def body(client: Client) -> Any:
        return await client.lease_times(lease)

    times = session.run(body)
    _print_times(session, times)
    for key in times.keys:
        session.printing.remark(shown(key))


@lease.command("ls")
@pass_session
def list_leases(session: Session) -> None:
    """List all leases."""

    async def body(client: Client) -> Any:
        return await client.leases()

    found = session.run(body)
    if found:
        documents = [{"id": each.lease, "ttl": each.ttl_seconds, "keys_count": each.keys_count} for each in found]
        rows = [(str(each.lease), f"{each.ttl_seconds:g}", str(each.keys_count)) for each in found]
        session.printing.listing(documents, ("LEASE", "TTL", "KEYS"), rows)


@lease.command()
@_id
@pass_session
def revoke(session: Session, lease: int) -> None:
    """Revoke LEASE and delete its keys."""

    async def body(client: Client) -> Any:
        return await client.revoke(lease)

    result = session.run(body)
    document = {"deleted": result.deleted_count, "revision": result.revision}
    session.printing.confirmation(document, f"deleted {counted(result.deleted_count, 'key')}")


def _print_times(session: Session, times: Any) -> None:
    keys = [field("key", key) for key in times.keys]
    document = {"id": times.lease, "ttl": times.ttl_seconds, "remaining": times.remaining_seconds, "keys": keys}
    session.printing.result(document, f"lease {times.lease}: {times.remaining_seconds:.1f} of {times.ttl_seconds:g} s remaining")
