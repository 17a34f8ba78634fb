"""A release renames a setting, with the commands of docs/use/import.md, while both versions of the program run."""

import re
import subprocess
import sys

import pytest

from tests.support.pages import blocks_of
from tests.support.processes import PATIENCE_SECONDS

pytestmark = pytest.mark.integration

#: The program prints its current settings for each line of its input.
PROGRAM = """
import sys
from app.settings import Settings
from hraft import BlockingClient

with BlockingClient() as client, client.mirror("web/settings/", model=Settings) as mirror:
    for _ in sys.stdin:
        mirror.sync()
        print(mirror.value, flush=True)
"""


def write_release(folder, field):
    (folder / "app").mkdir(parents=True)
    model = f"from dataclasses import dataclass\n@dataclass\nclass Settings:\n    {field}: int = 1\n"
    (folder / "app" / "settings.py").write_text(model)
    (folder / "prod.toml").write_text(f"{field} = 7")
    return folder


def run(release, command):
    words = [sys.executable, "-m", *command.split()]
    done = subprocess.run(words, cwd=release, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert 0 == done.returncode, done.stderr
    return done.stderr


def start(release):
    return subprocess.Popen(
        [sys.executable, "-c", PROGRAM], cwd=release, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )


def settings_of(program):
    print(file=program.stdin, flush=True)
    return program.stdout.readline().strip()


def test_both_versions_keep_the_value_of_a_renamed_setting(hraft_node, tmp_path):
    importing, pruning = map(str.strip, blocks_of("use/import.md", "Renaming or removing a setting"))
    old = write_release(tmp_path / "old", "price")
    new = write_release(tmp_path / "new", "price_cents")
    run(old, importing)
    with start(old) as old_program:
        assert "Settings(price=7)" == settings_of(old_program)
        assert re.search("'web/settings/price'.* once no older version", run(new, importing))
        with start(new) as new_program:
            assert "Settings(price=7)" == settings_of(old_program)
            assert "Settings(price_cents=7)" == settings_of(new_program)
            run(old, importing)  # A rollback may import the old file again.
            assert "Settings(price_cents=7)" == settings_of(new_program)
    with start(new) as new_program:
        assert "--prune deletes 'web/settings/price'" in run(new, pruning)
        assert "Settings(price_cents=7)" == settings_of(new_program)
