"""The commands `hraft restore` and `hraft recover`."""

import re
from typing import Any

import click
from click.core import ParameterSource

from hraft.cli.backup.backup_reading import seekable
from hraft.cli.backup.data_directory import held
from hraft.cli.backup.live_restore import restore_into_cluster
from hraft.cli.backup.recovery import planned_recovery
from hraft.cli.backup.recovery import restore as restored_from
from hraft.cli.backup.restore_plan import RestoreOptions
from hraft.cli.printing import counted, print_error
from hraft.cli.session import Session, offline, pass_session
from hraft.errors import BadAddress
from hraft.member_names import check_name
from hraft.net.addresses import is_loopback, parse_advertised


def _address(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    try:
        return None if value is None else str(parse_advertised(value))
    except BadAddress as error:
        raise click.BadParameter(str(error)) from error


def _node_id(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    if value is not None:
        try:
            check_name(value)
        except ValueError as error:
            raise click.BadParameter(str(error)) from error
    return value


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
@click.argument("directory", required=False)
@click.option("--into", "cluster_id", metavar="ID", help="Replace the data of the running cluster, which must have this id.")
@click.option(
    "--other-cluster", "may_be_foreign", is_flag=True, help="Accept another cluster's backup although this one has data."
)
@click.option(
    "--save-as", type=click.Path(dir_okay=False), help="Where to save the present data.  [default: before-restore-TIME.jsonl]"
)
@click.option(
    "--id", "node_id", callback=_node_id, help="Name of the first node of the new cluster.  [default: its Raft address]"
)
@click.option(
    "--raddr",
    default="localhost:12000",
    show_default=True,
    callback=_address,
    help="Raft address at which the other nodes reach this node.",
)
@click.option("--no-users", is_flag=True, help="Do not restore the users, and let the node start without --auth.")
@pass_session
@offline
def restore(
    session: Session,
    file: str,
    directory: str | None,
    cluster_id: str | None,
    may_be_foreign: bool,
    save_as: str | None,
    node_id: str | None,
    raddr: str,
    no_users: bool,
) -> None:
    """Replace the data of the running cluster with the backup FILE, which may be gzipped. If FILE is -, it is read from stdin.

    Without --into, the command only shows what would change, names the cluster's id, and exits with 5. With it, the command saves
    the present data, and then changes all keys at once. Locks, granted leases, users and the progress of jobs stay as they are.
    The command needs an admin, and enough memory for both the backup and the present data.

    An empty cluster also accepts the backup of a cluster that was lost. It then takes that cluster's place, and gets its users.

    With DIRECTORY, create a new one-node cluster there instead. Start this node, and let the other nodes join it. Their data
    directories must be empty. Locks and client sessions end, and no lease is granted in the first 15 seconds.

    With DIRECTORY, FILE can also be the backup of an application with its own state machine.
    Start the node with that application.

    New revisions start at a much higher number. In a running cluster, each restored key gets that number as its `mod_revision`.
    Keys with a ttl get the time that they had left.

    An application's state is copied unchanged. The `index` passed to `apply` continues from a much higher number, while
    counters in the state go back to their values in the backup. A state that begins with {"store":NUMBER,"revision": is treated
    as hraft's own key-value store, so if your state machine combines a `KeyValueStore` with other data, put your own lines
    first.

    If the command is interrupted, run it again. A DIRECTORY must then be another one.
    """
    if directory is None:
        if node_id is not None or click.get_current_context().get_parameter_source("raddr") is not ParameterSource.DEFAULT:
            raise click.UsageError("--id and --raddr are for a new cluster, so pass its DIRECTORY")
        restore_into_cluster(session, file, cluster_id, save_as, RestoreOptions(may_be_foreign, no_users))
        return
    if cluster_id is not None or save_as is not None or may_be_foreign:
        raise click.UsageError("--into, --save-as and --other-cluster are for a running cluster, so leave out DIRECTORY")
    if re.fullmatch("[0-9a-f]{32}", directory):
        session.warn(f"{directory} is taken as a DIRECTORY; if it is the id of a running cluster, put --into before it")
    with seekable(file, directory) as path:
        made = restored_from(path, directory, node_id or raddr, raddr, not no_users)
    told: dict[str, Any] = {
        "cluster_id": made.cluster_id,
        "node_id": node_id or raddr,
        "backup_cluster_id": made.backup_cluster_id,
        "index": made.snapshot.index,
    }
    if made.is_application:
        state = "the state of an application"
        print_error("hraft: start this node with the application that the backup comes from, and not with `twist hraft`")
        if no_users:
            session.warn("--no-users removes nothing, because the state of an application is copied unchanged")
    else:
        state = f"{counted(made.keys_count, 'key')} at revision {made.revision}"
        told.update(keys=made.keys_count, revision=made.revision, users=made.users_count)
    if made.users_count:
        print_error(
            f"hraft: the backup has {counted(made.users_count, 'user')}, with the tokens, passwords and permissions "
            "of that time: revoke again any access that was revoked after the backup (`hraft users list`), or use --no-users"
        )
        print_error("hraft: because of these users, the node starts only with --auth")
    old_addresses = made.snapshot.configuration.members.values()
    if node_id is None and is_loopback(raddr) and not all(map(is_loopback, old_addresses)):
        print_error(
            f"hraft: the node keeps the name {raddr} permanently, although the old members were on other machines; "
            "for a node with --advertise HOST, restore into an empty directory again, with --raddr HOST:12000"
        )
    words = (
        f"{directory}: created cluster {made.cluster_id} with node {node_id or raddr}, {state}, "
        f"from a backup of cluster {made.backup_cluster_id}"
    )
    session.printing.result(told, words)
    if not (made.users_count or no_users):
        print_error("hraft: a backup does not record the users in the file of --auth; if you have one, start the node with it")


@click.command()
@click.argument("directory")
@click.argument("new_directory", required=False)
@click.option("--raddr", callback=_address, help="Raft address at which the other nodes reach this node.  [default: unchanged]")
@click.option("--skip-unsupported", is_flag=True, help="Leave out commands in the log that this version cannot apply.")
@click.option(
    "--application", is_flag=True, help="For a node with a custom state machine: copy the commands in its log unchanged."
)
@pass_session
@offline
def recover(
    session: Session, directory: str, new_directory: str | None, raddr: str | None, skip_unsupported: bool, application: bool
) -> None:
    """Create a new cluster from the data of a surviving node.

    Use this command if a majority of the voters is permanently lost. DIRECTORY is the data directory of the surviving node.

    The cluster is created in NEW_DIRECTORY. Without NEW_DIRECTORY, the command only prints what DIRECTORY contains and what may
    be lost. DIRECTORY is never changed.

    With --application, the new cluster reuses the indexes of the lost log entries. Never use it for the plain key-value store,
    because revisions and fencing tokens would be handed out twice.

    A node stops at a log entry whose command it does not support. If a later version of hraft wrote the entry, upgrade the
    node. If the entry stops every member, recover with --skip-unsupported.

    If the command is interrupted, run it again with another NEW_DIRECTORY.
    """
    with held(directory) as path:
        recovery = planned_recovery(path, raddr, skip_unsupported, application)
    if skip_unsupported and recovery.is_application:
        session.warn(
            "--skip-unsupported skips nothing, because all commands of an application are copied; if `apply` raises an exception "
            "for a command, correct the code and restart the nodes with their old directories, which loses no data"
        )
    for sentence in recovery.sentences():
        session.printing.line(sentence)
    if new_directory is not None:
        identity = recovery.carry_out(new_directory)
        session.printing.line(f"{new_directory}: created cluster {identity.cluster_id} with node {identity.node_id}")
