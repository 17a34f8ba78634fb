"""The recorded counts, and their comparison with measured ones."""

import json
from pathlib import Path

#: The bytecodes of one call: by row, then by side ("client" or "nodes"), and then by module.
Counts = dict[str, dict[str, dict[str, int]]]

FILE = Path(__file__).with_name("counts.json")
#: The version of Python for which the file is valid. Each version compiles the same source to other bytecodes.
PYTHON_VERSION = (3, 14)
#: The check fails if one side of a row needs at least this much more than the file records.
LIMIT_PERCENT = 3
#: How many of the modules that have grown are named for one side of a row.
_MODULES_COUNT = 8


def read(path: Path) -> Counts:
    """Return the counts in a file, or no counts if the file does not exist."""
    if not path.exists():
        return {}
    counts: Counts = json.loads(path.read_text("utf-8"))
    return counts


def write(path: Path, counts: Counts) -> None:
    """Write one line for each module, so that a diff of the file shows which modules have changed."""
    path.write_text(json.dumps(counts, indent=1) + "\n", "utf-8")


def table(measured: Counts, recorded: Counts) -> list[str]:
    """Return the lines of a table with the totals of each row, and with their changes from the recorded totals."""
    lines = [f"{'bytecodes':10}{'client':>10}{'':8}{'nodes':>10}{'':8}{'both':>10}"]
    for row, sides in measured.items():
        line = f"{row:10}"
        for side, modules in sides.items():
            before = _total(recorded.get(row, {}).get(side, {}))
            change = f"{_total(modules) / before - 1:+.1%}" if before else ""
            line += f"{_total(modules):10,}{change:>8}"
        lines.append(f"{line}{sum(map(_total, sides.values())):10,}")
    return lines


def regressions(measured: Counts, recorded: Counts) -> list[str]:
    """Describe each side of a row that has reached the limit, and name the modules that have grown most."""
    found = []
    for row, sides in measured.items():
        for side, modules in sides.items():
            before = recorded.get(row, {}).get(side)
            if not before:
                found.append(f"{row}, {side}: no count is recorded")
            elif 100 * _total(modules) >= (100 + LIMIT_PERCENT) * _total(before):
                summary = f"{row}, {side}: {_total(modules):,} bytecodes instead of {_total(before):,}"
                found.append("\n".join([summary, *_grown_modules(modules, before)]))
    return found


def _grown_modules(modules: dict[str, int], before: dict[str, int]) -> list[str]:
    growth = {module: count - before.get(module, 0) for module, count in modules.items()}
    largest = sorted(growth, key=lambda module: -growth[module])[:_MODULES_COUNT]
    return [f"{growth[module]:+10,}  {module}" for module in largest if growth[module] > 0]


def _total(modules: dict[str, int]) -> int:
    return sum(modules.values())
