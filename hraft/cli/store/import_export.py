"""The subcommands import and export. `hraft.cli.store.key_files` has their formats."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import cache, partial
from typing import IO, TYPE_CHECKING

import click

from hraft.cli.printing import complain, field, shortened, shown
from hraft.cli.session import Session, bytes_of, offline, pass_session
from hraft.cli.store.bulk_write import changes_of, check_sizes, first_with_value, write_keys
from hraft.cli.store.hiding_keys import keys_with_value, warn_of_hiding_keys
from hraft.cli.store.hints import can_be_pruned, hint_at_backup, hint_at_prefix, hint_at_undo
from hraft.cli.store.history_room import HistoryRoom
from hraft.cli.store.json_tables import with_tables_at
from hraft.cli.store.key_files.entries import Incomplete, Omitted, Warn, quoted
from hraft.cli.store.key_files.formats import READERS, WRITTEN_FORMATS, file_in_parts, has_types, read_keys
from hraft.cli.store.keys import read_input, revision_option
from hraft.cli.store.marks import report_marks, without_passed_marks
from hraft.cli.store.prefix_import import PrefixImport
from hraft.cli.store.prefix_reading import items_at, read_prefix
from hraft.client.checkpoints import is_checkpoint
from hraft.client.client import Client
from hraft.client.transactions import Put, to_bytes
from hraft.errors import HraftError
from hraft.operating_system.shell import RECODES_OUTPUT

if TYPE_CHECKING:
    from hraft.cli.store.model_check import ModelCheck


def _warn(session: Session, text: str) -> None:
    complain(json.dumps({"warning": text}) if session.printing.is_json else f"hraft: warning: {text}")


@click.command("import")
@click.argument("file", type=click.File("rb"))
@click.option("--prefix", default="", help="Put this before each key of the file.")
@click.option("--format", "kind", type=click.Choice(list(READERS)), help="Format of the file.  [default: from its name]")
@click.option(
    "--model",
    "model_name",
    metavar="MODULE:CLASS",
    help="Write nothing unless all keys that the prefix would have fit this class of settings, such as app.settings:Settings.",
)
@click.option(
    "--prune",
    "is_pruning",
    is_flag=True,
    help="Delete the other keys with the prefix, except for those that expire and marks of jobs.",
)
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Print the keys that would change, and write nothing.")
@pass_session
def import_keys(
    session: Session, file: IO[bytes], prefix: str, kind: str | None, model_name: str | None, is_pruning: bool, is_dry_run: bool
) -> None:
    """Set the keys in FILE, or on stdin (-): JSON, YAML, TOML, an .env file, or CSV with the columns key and value.

    All keys and permissions are checked first, and only the keys that differ are written. Up to 128 changes with about 2 MiB in
    total are one revision; programs can see a larger import in part. After an error, repeat the command. The exit code is 2 if
    the file cannot be read, or keys do not fit the model. The commands that undo an import go to stderr, except with --json.

    In JSON and TOML, `{"db": {"port": 5432}}` sets the key `db/port`. Values other than strings become JSON text. An entry with a
    name such as `/shop/` is stored as JSON in the key of its table. Without --model, each null gets a warning, because a
    program cannot tell it from the string `null`.

    With --model, the command builds the settings twice: from the file, and from its keys as a mirror would. If a value differs,
    it writes nothing. A table that would lose the types of its entries, such as a `dict[str, Any]`, is stored as JSON in one key.
    So is an `OrderedDict` that would lose its order. The keys that an earlier import has written for these entries are deleted.
    Entries that the file lacks stay until --prune.

    The JSON can also be the output of `consul kv export` or `etcdctl get -w json`. Output of etcdctl with only empty values may
    come from `--keys-only`, and is refused if it would empty a key.

    YAML needs the extra `yaml`, and gives the keys of the same document in JSON. `1.10` stays as it is written. So do `no`, `010`
    and `22:22`, which are text and get a warning. Duplicate names, several documents and foreign tags are refused, and so are
    aliases that add more than 100,000 names and values, or 16 million characters.

    An .env file is read as python-dotenv reads it. Outside single quotes, `${NAME}` is the value from an earlier line.

    For --prune, the prefix must end with a separator such as `/`, because `web` would include `webshop/`. A file without keys is
    refused, unless it is `{}` or has a comment. Output of `etcdctl get` that `--limit` has truncated is refused, too.

    Marks of jobs are neither pruned nor set back, and a warning names them. They are `JOB/once` with a period, the last runs of
    Celery beat, and counters under `LIMITS:` for rate limits that are too long for a ttl. If one is really a setting, change it
    with `put` or `del`.

    If another client changes the prefix after the check of --model or --prune, the command writes nothing, and checks again.
    After five attempts, it ends with exit code 5. A large import may notice such a change only after writing. It then writes what
    is missing, or ends with exit code 4. Large means more than 127 unchanged keys, or too many changes for one revision.
    """
    warn = cache(partial(_warn, session))  # Each attempt has the same warnings.
    if is_pruning:
        _check_pruned_prefix(prefix)
    elif model_name is not None and prefix[-1:].isalnum():
        warn(f"the keys begin with {prefix!r} without a slash; did you mean --prefix {prefix}/?")
    model = None if model_name is None else _model_check(session, model_name, prefix, warn)
    values = _read_file(file, kind, prefix, model, is_pruning, warn)
    if model is not None:
        values = model.keys_to_store(values, has_types(str(getattr(file, "name", "stdin")), kind))
    if model is not None and is_pruning:
        try:
            model.check(values)  # The file must be complete, so its errors need no node.
        except ValueError as error:
            session.fail(error)
    if model is not None and model.ordered_tables and not is_pruning:
        # JSON that stays in the store would give its order to separate keys. So an OrderedDict that is JSON remains JSON.
        stored = session.run(partial(keys_with_value, keys=model.ordered_tables))
        values = with_tables_at(values, bytes_of(prefix), [model.ordered_tables[key] for key in stored])
    omitted = [key for key, value in values.items() if isinstance(value, Omitted)]
    if omitted and (key := session.run(partial(first_with_value, keys=omitted))) is not None:
        raise click.UsageError(f"the file has no values, and would empty {quoted(key)}; run `etcdctl get` without --keys-only")

    async def body(client: Client) -> tuple[int, int]:
        wanted = await without_passed_marks(client, values, warn)
        puts = [Put(key, value) for key, value in wanted.items()]
        room = HistoryRoom(warn)
        whole = PrefixImport(session, bytes_of(prefix), wanted, is_pruning, model, warn, room) if is_pruning or model else None
        if whole is None:
            await room.read_and_check(client, wanted)
            await warn_of_hiding_keys(client, wanted, bytes_of(prefix), warn)
        if is_dry_run:
            changes, deletions = (await whole.plan(client))[:2] if whole else (await changes_of(session, client, puts), [])
            # A table can have gained entries of the store, which stay out of the log of a CI.
            _print_changes(session, [(change, Put(put.key, wanted[to_bytes(put.key)])) for change, put in changes], deletions)
            return len(changes), len(deletions)
        revisions: list[int] = []
        try:
            if whole:
                return await whole.write(client, revisions.append)
            return await write_keys(session, client, puts, warn, revisions.append), 0
        finally:
            # Also after Ctrl-C, with which a user stops a wrong import. The counts or the error remain the last line.
            if revisions and room.is_exceeded:
                hint_at_backup(session, revisions[0] - 1)
            elif revisions:
                hint_at_undo(session, prefix, values, revisions[0] - 1)

    changed_count, deleted_count = session.run(body)
    _print_counts(
        session, changed_count, len(values) - changed_count, deleted_count if is_pruning or deleted_count else None, is_dry_run
    )


def _check_pruned_prefix(prefix: str) -> None:
    if not prefix:
        raise click.UsageError("--prune needs a --prefix, such as web/; without one, it would delete all other keys of the store")
    if not can_be_pruned(prefix):
        raise click.UsageError(f"--prune would also delete keys such as {prefix + '2/a'!r}; did you mean --prefix {prefix}/?")


def _model_check(session: Session, name: str, prefix: str, warn: Warn) -> ModelCheck:
    from hraft.cli.store.model_check import ModelCheck  # Other imports start faster without typed settings.

    try:
        return ModelCheck(name, bytes_of(prefix), session.printing, warn)
    except ValueError as error:
        raise click.UsageError(f"--model {name}: {error}") from error


def _read_file(
    file: IO[bytes], kind: str | None, prefix: str, model: ModelCheck | None, is_pruning: bool, warn: Warn
) -> dict[bytes, bytes]:
    """Return the keys of the file with the prefix, and their values."""
    name = str(getattr(file, "name", "stdin"))

    def warn_of_file(text: str) -> None:
        if is_pruning and isinstance(text, Incomplete):
            raise ValueError(f"--prune would delete the keys that it lacks: {text}")
        warn(f"{name}: {text}")

    try:
        data = read_input(file)
        found = read_keys(data, name, kind, warn_of_file, model.read_variables if model else None, warns_of_types=model is None)
        if is_pruning and not found and data.strip() != b"{}" and b"#" not in data:
            raise ValueError("it is empty, so --prune would delete all keys; if you want that, import {} as JSON")
        values = {bytes_of(prefix) + key: value for key, value in found.items()}
        check_sizes([Put(key, value) for key, value in values.items()])
    except ValueError as error:
        raise click.UsageError(f"{name} cannot be imported: {error}") from error
    return values


def _print_changes(session: Session, puts: Sequence[tuple[str, Put]], deletions: Sequence[bytes]) -> None:
    """Print what an import would do. The values of deleted keys are not in the file, and stay out of the log of a CI."""
    changes = [(change, to_bytes(put.key), to_bytes(put.value)) for change, put in puts]
    if session.printing.is_json:
        for change, key, value in changes:
            session.printing.document({"change": change, **field("key", key), **field("value", value)})
        for key in deletions:
            session.printing.document({"change": "deleted", **field("key", key)})
    elif changes or deletions:
        changes += [("deleted", key, b"") for key in deletions]
        rows = ((change, shown(key), shortened(value)) for change, key, value in changes)
        session.printing.table(("CHANGE", "KEY", "VALUE"), rows, is_last_cut=True)


def _print_counts(
    session: Session, changed_count: int, unchanged_count: int, deleted_count: int | None, is_dry_run: bool
) -> None:
    counts = {"changed": changed_count, "unchanged": unchanged_count}
    line = f"{changed_count} keys {'would change' if is_dry_run else 'changed'}, {unchanged_count} unchanged"
    if deleted_count is not None:
        counts["deleted"] = deleted_count
        line += f", {deleted_count} {'would be deleted' if is_dry_run else 'deleted'}"
    if session.printing.is_json:
        session.printing.document(counts)
    else:
        session.printing.line(line)


@click.command("export")
@click.option("--prefix", default="", help="Write only the keys with this prefix, and remove it from their names.")
@click.option(
    "--format", "kind", type=click.Choice(WRITTEN_FORMATS), default="json", show_default=True, help="Format of the output."
)
@revision_option
@click.option(
    "--from-backup",
    "backup",
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
    help="Read the keys from this backup, or from stdin (-), without a node.",
)
@pass_session
@offline
def export_keys(session: Session, prefix: str, kind: str, revision: int | None, backup: str | None) -> None:
    """Write keys with their values to stdout, as they are at one revision, for `hraft import`.

    Keys that expire are left out, such as locks. For a whole cluster, use `hraft backup`.

    To undo a change, export its prefix with --revision or --from-backup, and import that with --prune. These options also
    leave out the marks of `once` and Celery beat. Together, they read the history in the backup.

    JSON can hold any value. If a key is not UTF-8, the whole file has the form of `etcdctl get -w json`, with a warning.

    For an .env file, names and values that shells and python-dotenv read differently are refused, and names such as `PATH` affect
    the program that loads it. For spreadsheets, CSV gets an apostrophe before formulas, and a tab before values such as `1.10` or
    `true`. `hraft import` removes both.
    """
    start, warn = bytes_of(prefix), partial(_warn, session)

    async def read(client: Client) -> dict[bytes, bytes]:
        if revision is None:
            pairs, _ = await read_prefix(session, client, start, "export", warn)
        else:
            pairs = [pair async for pair in items_at(client, start, revision)]
        return {pair.key: pair.value for pair in pairs if pair.lease is None}

    if backup is None:
        values = session.run(read)
    else:
        from hraft.cli.backup.backup_reading import lasting_values  # Other commands start faster without the storage.

        values = lasting_values(backup, start, revision)
    if backup is not None or revision is not None:
        marks = [key for key, value in values.items() if is_checkpoint(key, value)]
        report_marks(marks, "left out", "if the store has lost them, set them with `hraft put`, or jobs run again", warn)
        for key in marks:
            del values[key]
        if not values:
            warn(f"there were no keys to export with the prefix {prefix!r}, so an import with --prune deletes the present ones")
    if not values:
        hint_at_prefix(session, prefix, "export --prefix")
    found = {key[len(start) :]: value for key, value in values.items()}
    try:
        parts = file_in_parts(found, kind, warn)
    except ValueError as error:
        session.fail(HraftError(str(error)))
    for part in parts:
        if RECODES_OUTPUT and not part.isascii():  # Such a file is one part.
            warn("before version 7.4, `>` in PowerShell damages characters outside of ASCII; --format json has none")
        session.printing.raw(part)
