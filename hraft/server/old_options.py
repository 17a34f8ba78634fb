"""Deprecated options of `twist hraft` from the preview releases.

These options are still accepted and keep their meaning, except that --check-interval has no effect. They log a warning and are
not listed in `--help`. All code for them is in this module, apart from the calls in `hraft.server.options`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import msgspec
from twisted.logger import Logger
from twisted.python import usage

from hraft.net.certificates import CertificateFiles
from hraft.server.settings import NodeSettings

#: Maps each deprecated option to the advice that its warning gives.
INSTEAD: Final = {
    "http-cert": "use --cert",
    "http-key": "use --key",
    "http-ca": "use --cacert",
    "http-client-ca": "use --client-cacert",
    "raft-cert": "use --cert for both ports, or --raft-secret for the connections between nodes",
    "raft-key": "use --key for both ports, or --raft-secret for the connections between nodes",
    "raft-ca": "use --cacert for both ports, or --raft-secret for the connections between nodes",
    "heartbeat-interval": "omit it, because --election-timeout determines the interval",
    "snapshot-log-mib": "use --snapshot-entries",
    "kept-entries": "omit it, because --snapshot-entries determines the number",
    "backup-keep": "omit it to keep 24 backups, and copy backups that you need for longer to another machine",
    "check-interval": "omit it, because it has no effect: members compare their states every ten minutes",
    "forward": "omit it, because nodes forward writes by default",
}
_FLAGS: Final = ("forward",)
_HTTP: Final = ("http-cert", "http-key", "http-ca", "http-client-ca")
_BETWEEN_NODES: Final = ("raft-cert", "raft-key", "raft-ca")
_CURRENT_TLS_OPTIONS: Final = ("cert", "key", "cacert", "client-cacert")

#: The lowest and highest allowed value of each numeric option.
_NUMBERS: Final = {
    "heartbeat-interval": (20, 20_000),
    "snapshot-log-mib": (1, 1024 * 1024),
    "kept-entries": (1, 1_000_000_000),
    "backup-keep": (1, 1_000_000),
    "check-interval": (0, 365 * 24 * 3600),
}
#: --heartbeat-interval is capped so that at least this many heartbeats fit into an election timeout, as earlier releases
#: required.
_HEARTBEATS_PER_ELECTION_TIMEOUT: Final = 3

_log = Logger()


def names_in(words: Sequence[str]) -> list[str]:
    """Return the deprecated options that occur in a command line, in the format of `getopt`'s long options.

    Unused deprecated options are omitted. If the parser accepted all of them, abbreviations of the current options would become
    ambiguous.
    """
    used = {word.partition("=")[0] for word in words}
    return [name if name in _FLAGS else f"{name}=" for name in INSTEAD if f"--{name}" in used]


def warn(names: Iterable[str]) -> None:
    """Log a warning for each of these deprecated options, with advice on what to use instead."""
    for name in names:
        _log.warn("--{name} is an option of an earlier release; {instead}", name=name, instead=INSTEAD[name])


def certificates(
    path: Callable[[str], str | None],
) -> tuple[CertificateFiles, CertificateFiles, CertificateFiles] | None:
    """Return the TLS files from the deprecated --http-* and --raft-* options, or None if none of those options is used.

    The result has the files for the HTTP port, for connections between nodes, and for requests to the nodes at --join. Earlier
    releases had separate options for the two ports. `path(name)` returns the path that was passed to an option, or None. Raises
    UsageError.
    """
    old = {name: path(name) for name in (*_HTTP, *_BETWEEN_NODES)}
    used = [name for name, file in old.items() if file is not None]
    if not used:
        return None
    mixed = [name for name in _CURRENT_TLS_OPTIONS if path(name) is not None]
    if mixed:
        raise usage.UsageError(f"--{used[0]} cannot be combined with --{mixed[0]}: {INSTEAD[used[0]]}")
    for group in (_HTTP[:2], _BETWEEN_NODES):
        if 0 < sum(old[name] is None for name in group) < len(group):
            raise usage.UsageError(f"{' and '.join(f'--{name}' for name in group)} must be used together")
    if old["http-client-ca"] is not None and old["http-cert"] is None:
        raise usage.UsageError("--http-client-ca requires HTTPS: add --http-cert and --http-key")
    certificate, key, secret = old["http-cert"], old["http-key"], path("raft-secret")
    http = CertificateFiles(certificate, key, old["http-client-ca"], ("--http-cert", "--http-key", "--http-client-ca"))
    joining = CertificateFiles(certificate, key, old["http-ca"], ("--http-cert", "--http-key", "--http-ca"))
    if secret is not None:
        return http, CertificateFiles(secret=secret), joining
    labels = ("--raft-cert", "--raft-key", "--raft-ca")
    return http, CertificateFiles(old["raft-cert"], old["raft-key"], old["raft-ca"], labels), joining


def tuned(settings: NodeSettings, old: Mapping[str, str]) -> NodeSettings:
    """Return a copy of `settings` with the deprecated numeric options in `old` applied. Raises UsageError."""
    numbers = {name: _number(name, text) for name, text in old.items() if name in _NUMBERS}
    timing, policy = settings.timing, settings.snapshot_policy
    if "heartbeat-interval" in numbers:
        wanted_ticks = round(numbers["heartbeat-interval"] / 1000 / timing.tick_seconds)
        longest_ticks = timing.election_timeout_ticks // _HEARTBEATS_PER_ELECTION_TIMEOUT
        timing = msgspec.structs.replace(timing, heartbeat_interval_ticks=max(1, min(wanted_ticks, longest_ticks)))
    if "snapshot-log-mib" in numbers:
        policy = msgspec.structs.replace(policy, log_bytes=numbers["snapshot-log-mib"] * 1024 * 1024)
    if "kept-entries" in numbers:
        policy = msgspec.structs.replace(policy, kept_entries_count=numbers["kept-entries"])
    kept_count = numbers.get("backup-keep", settings.backups_kept_count)
    return msgspec.structs.replace(settings, timing=timing, snapshot_policy=policy, backups_kept_count=kept_count)


def _number(name: str, text: str) -> int:
    lowest, highest = _NUMBERS[name]
    if not re.fullmatch("[0-9]{1,10}", text) or not lowest <= int(text) <= highest:
        raise usage.UsageError(f"--{name} {text[:100]}: must be an integer from {lowest} to {highest}")
    return int(text)
