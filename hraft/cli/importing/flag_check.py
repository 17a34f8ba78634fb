"""The checks of `hraft import --flags`. Values are parsed by the same code as in the provider for OpenFeature.

`hraft import --flags` refuses to replace a boolean flag with a plain string or number, such as `of` or `60`. A string flag that
is set to `off` looks like a switch, so the import does not change it to another string, such as `shadow`. Such values belong in
the `variants` of a definition.
"""

from collections.abc import Mapping, Sequence

from hraft.cli.importing.key_files.entries import REPORTED_PROBLEMS_COUNT
from hraft.cli.importing.key_files.flag_files import SHARED_FIELDS, read_flags
from hraft.cli.printing import Warn, counted, quoted
from hraft.cli.store.flag_put import warning_for_change
from hraft.client.results import KeyValue
from hraft.extras import needing_extra

with needing_extra("--flags", "openfeature"):
    from hraft.contrib.flag_values import FlagValue


class FlagCheck:
    """Checks the flags of one file, first on their own, and then against the stored keys with the provider's `prefix`."""

    def __init__(self, prefix: bytes, warn: Warn) -> None:
        self._prefix = prefix
        self._warn = warn
        #: The file's plain strings and numbers, by their complete keys.
        self._plain_flags: dict[bytes, FlagValue] = {}
        if not prefix:
            warn("the flags get no prefix; pass the prefix of your provider, as in --prefix web/flags/")

    def read(self, data: bytes, file_name: str, kind: str | None, warn: Warn) -> dict[bytes, bytes]:
        """Return the value of each flag in a file, by the flag's name. Raises ValueError, which names each wrong flag."""
        values, problems = read_flags(data, file_name, kind, warn)
        strings = []
        for name, value in values.items():
            flag = _parsed(value)
            if problem := flag.problem or "; ".join(mistake.reason for mistake in flag.mistakes if mistake.is_refused):
                problems[name] = problem
                continue
            if name.decode(errors="replace") in SHARED_FIELDS:
                warn(f"{quoted(name)} is a field of flagd's format, so --flags cannot read this flag from an export; rename it")
            for mistake in flag.mistakes:
                warn(f"the flag {quoted(name)} has a mistake: {mistake.reason}")
            if flag.has_quoted_booleans:
                warn(f"the variants of {quoted(name)} are strings; for a boolean flag, write true and false without quotes")
            if flag.plain_text is not None:
                self._plain_flags[self._prefix + name] = flag
                if flag.number is None:
                    strings.append(name)
        if problems:
            reported = list(problems.items())[:REPORTED_PROBLEMS_COUNT]
            lines = "".join(f"\n  {quoted(name)}: {problem}" for name, problem in reported)
            if len(problems) > REPORTED_PROBLEMS_COUNT:
                lines += f"\n  and {len(problems) - REPORTED_PROBLEMS_COUNT:,} more"
            raise ValueError(f"{counted(len(problems), 'flag')} cannot work, so nothing was written:{lines}")
        if strings:
            warn(f"these flags are plain strings, and not switches: {', '.join(map(quoted, strings))}")
        return values

    def check_store(self, values: Mapping[bytes, bytes], stored: Sequence[KeyValue], deletions: Sequence[bytes]) -> None:
        """Raise ValueError if the import would break a stored switch, or would prune the settings around the flags."""
        folder = self._prefix + b"flags/"
        if pruned := [key for key in deletions if key.startswith(folder)]:
            raise ValueError(
                f"--prune would delete {quoted(pruned[0])}, so nothing was written; --prefix must be the provider's prefix, "
                f"which may be {quoted(folder)}. If the keys there are obsolete, first delete them with `hraft del --prefix`"
            )
        if switches := [pair.key for pair in stored if self._breaks_switch(pair)]:
            raise ValueError(
                f"the file would replace a switch or percentage with a plain string or number, so nothing was written: "
                f"{', '.join(map(quoted, switches))}. Correct the file, or change the type of a flag with `hraft put`"
            )
        for pair in stored:
            if pair.key in values and (warning := warning_for_change(pair, values[pair.key])):
                self._warn(warning)
        if not self._prefix.endswith(b"flags/"):
            self._check_prefix(values, stored, set(deletions))

    def _check_prefix(self, values: Mapping[bytes, bytes], stored: Sequence[KeyValue], deletions: set[bytes]) -> None:
        """Look for signs that the prefix is that of the settings. A setting cannot be told from a plain string or number."""
        folder = self._prefix + b"flags/"
        if any(pair.key.startswith(folder) and pair.key not in values for pair in stored):
            self._warn(f"the store has keys below {quoted(folder)}; if that is the provider's prefix, pass it as --prefix")
        setting = next((pair.key for pair in stored if pair.key in deletions and not _parsed(pair.value).variants), None)
        if setting is None:
            return
        if values and not any(pair.key in values for pair in stored):
            raise ValueError(
                f"--prune would delete {quoted(setting)}, which may be a setting, and none of the file's flags is stored there; "
                "nothing was written. Check that --prefix is the provider's prefix, and first import without --prune"
            )
        self._warn(f"--prune takes each key below {quoted(self._prefix)} for a flag, including {quoted(setting)}")

    def _breaks_switch(self, stored: KeyValue) -> bool:
        new = self._plain_flags.get(stored.key)
        if new is None:
            return False
        old = _parsed(stored.value)
        are_both_numbers = old.number is not None and new.number is not None
        return old.is_boolean and not are_both_numbers


def _parsed(value: bytes) -> FlagValue:
    return FlagValue("flag", value)  # The name matters only for an evaluation.
