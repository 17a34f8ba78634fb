"""The real PowerShell, in its version for Linux, runs the commands that hraft prints on Windows."""

import json
import subprocess
import sys

import pytest

from hraft.cli.operating import dev
from hraft.operating_system import shell
from tests.support.requirements import needs_program

pytestmark = needs_program("pwsh")


@pytest.fixture
def powershell(monkeypatch, tmp_path):
    def run(text):
        (tmp_path / "pasted.ps1").write_text(text, "utf-8-sig")
        return subprocess.check_output(["pwsh", "-NoProfile", tmp_path / "pasted.ps1"], text=True, timeout=120)

    monkeypatch.setattr(shell, "IS_POSIX", False)
    monkeypatch.setenv("POWERSHELL_TELEMETRY_OPTOUT", "1")
    return run


def test_words_stay_text(powershell):
    words = ["web/", "C:\\a b", "it's", "it\u2019s", "$HOME", "a,b", "a;b", "@a", "`n", "(1)", "010", "-a.b", "--prune", "#", "&"]
    words.append("a\n\x1b\U0001f600")
    arguments = ["-c", "import json, sys; print(json.dumps(sys.argv[1:]))", *words]
    assert json.loads(powershell(" ".join([shell.program(sys.executable), *map(shell.quote, arguments)]))) == words


def test_the_commands_of_dev(powershell, hraft_node, capsys, monkeypatch):
    monkeypatch.delenv("HRAFT_ENDPOINTS")
    dev._explain([hraft_node], is_temporary=True)
    commands = capsys.readouterr().out.partition("In another terminal:\n")[2].partition("\n\n")[0]
    assert "hello\n" in powershell(f"$env:PATH = '/nowhere'\n{commands}")
