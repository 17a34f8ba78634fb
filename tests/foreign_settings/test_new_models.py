"""The check of tests/client/mirrors/test_settings_models.py, with models that no earlier run has drawn.

Each run chooses a new seed, and prints it. To repeat a run, set HRAFT_MODELS_SEED to that seed. The same seed draws the same
models as long as tests/support/drawn_models.py and the versions of Hypothesis, pydantic and msgspec stay the same.
"""

import os
import secrets
import sys

import pytest

from tests.support.drawn_models import check_models

MODELS_COUNT = 1000


def show(capsys, line):
    """Print a line at once, and also if the test passes."""
    with capsys.disabled():
        sys.stdout.write(f"\n{line}\n")
        sys.stdout.flush()


@pytest.mark.timeout(1500)
def test_a_key_changes_the_value_as_in_the_library_or_is_named(capsys):
    number = int(os.environ.get("HRAFT_MODELS_SEED") or secrets.randbits(32))
    repeat = f"HRAFT_MODELS_SEED={number} tox -e foreign-settings -- tests/foreign_settings/test_new_models.py"
    show(capsys, f"the settings models are drawn with the seed {number}; to repeat this run: {repeat}")
    outcomes = check_models(MODELS_COUNT, number)
    show(capsys, f"{outcomes['same']} keys were read as by the library, and {outcomes['named']} were named in a message")
