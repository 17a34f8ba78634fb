"""Shows the progress of a command that reads or writes many keys."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import click

from hraft.cli.printing import Printing

#: No progress bar is shown for fewer keys than this, because they take only a moment.
_LEAST_KEYS_COUNT: Final = 1000


@contextmanager
def progress(printing: Printing, label: str, keys_count: int) -> Iterator[Callable[[int], None]]:
    """Yield a function that advances a progress bar by a number of finished keys.

    The bar is shown only if stderr is a terminal, the output is not JSON, and there are at least `_LEAST_KEYS_COUNT` keys.
    """
    is_hidden = printing.is_json or keys_count < _LEAST_KEYS_COUNT or not sys.stderr.isatty()
    with click.progressbar(length=keys_count, label=label, show_pos=True, width=20, file=sys.stderr, hidden=is_hidden) as bar:
        yield bar.update
