"""Each brief command behaves in the same way with lazy imports as without. Before Python 3.15, all imports are eager."""

import re
import shlex
import signal
import subprocess
import sys

import pytest

from hraft.__main__ import _BRIEF_COMMANDS
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.edge

#: This skips `hraft.__main__`, which turns the lazy imports on.
EAGER = "-c", "from hraft.cli import main; main(prog_name='hraft')"
LAZY = "-m", "hraft"
TRANSACTION = '{"then": [{"put": {"key": "t", "value": "1"}}, {"get": {"key": "web/a"}}]}'
LINES = [
    "--help",
    "--version",
    "version",
    "--unknown",
    "put web/a 1",
    "set web/b --stdin --ttl 1h",
    "put web/a 2 --if-absent",
    "increment web/a",
    "increment web/b",
    "get web/a",
    "--json get web/a",
    "get missing",
    "get",
    "get web/a --timeout 0.05 -e http://127.0.0.1:1",
    "get web/a --cacert missing.pem -e https://127.0.0.1:1",
    "txn",
    "ls web/",
    "list --json",
    "du",
    "history --prefix web/",
    "export --prefix web/",
    "export --prefix web/ --format env",
    "export --prefix web/ --format csv",
    "backup backup.jsonl",
    "export --from-backup backup.jsonl",
    "backup missing/backup.jsonl",
    "status",
    "del web/a",
    "rm --prefix web/",
]


def outcomes(cluster, folder, arguments):
    """Run all lines against a new node, and return their exit codes and output without digits, which include ports and times."""
    node = cluster.node("--inmem").start().wait_until_started()
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": f"http://127.0.0.1:{node.http_port}"}
    folder.mkdir()
    found = {}
    for line in LINES:
        words = [sys.executable, *arguments, *shlex.split(line)]
        done = subprocess.run(words, input=TRANSACTION, capture_output=True, text=True, cwd=folder, env=environment, timeout=120)
        assert "Traceback" not in done.stderr, line
        found[line] = done.returncode, re.sub(r"\w*\d\w*", "N", done.stdout), re.sub(r"\w*\d\w*", "N", done.stderr)
    return found


def test_the_lines_cover_each_brief_command():
    words = {word for line in LINES for word in line.split()}
    assert {""} == _BRIEF_COMMANDS - words


def test_output_and_exit_codes_do_not_depend_on_the_import_mode(cluster, tmp_path):
    eager = outcomes(cluster, tmp_path / "eager", EAGER)
    assert {0, 1, 2, 3, 5} == {code for code, _, _ in eager.values()}
    assert eager == outcomes(cluster, tmp_path / "lazy", LAZY)


#: Runs a command, and prints each module that is imported after the command has started its first child process.
LATE_IMPORTS = """
import sys
from hraft.__main__ import main
children = []
def audit(event, arguments):
    if event == "subprocess.Popen":
        children.append(arguments)
    elif event == "import" and children:
        print("late:", arguments[0])
sys.addaudithook(audit)
try:
    main()
finally:
    print("children:", bool(children))
"""


@pytest.mark.parametrize("line", ["lock job -- true", "once job --every 1d -- true", "lock job -- false"])
def test_a_holder_imports_nothing_once_its_command_runs(cluster, line):
    [node] = cluster.start(1, "--inmem")
    words = [sys.executable, "-c", LATE_IMPORTS, "--endpoints", f"127.0.0.1:{node.http_port}", *line.split()]
    done = subprocess.run(words, capture_output=True, text=True, env=cluster.environment, timeout=120)
    assert "children: True\n" == done.stdout


#: Sends Ctrl-C when the module in the first argument is imported. Like the first process of a container, it can't kill itself.
INTERRUPTED = """
import os, signal, sys
from hraft.__main__ import main
module = sys.argv.pop(1)
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.raise_signal = lambda number: None
sys.addaudithook(lambda event, arguments: event == "import" and arguments[0] == module and os.kill(os.getpid(), signal.SIGINT))
main()
"""


@needs_posix
@pytest.mark.parametrize("module", ["click", "hraft.cli.printing", "hraft.client.routing.caller", "ssl"])
@pytest.mark.parametrize("line", ["put a 1", "status"])
def test_ctrl_c_during_any_import_ends_the_command_silently(line, module):
    words = [sys.executable, "-c", INTERRUPTED, module, "--endpoints", "127.0.0.1:1", "--timeout", "0.05", *line.split()]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120)
    assert done.returncode in (-signal.SIGINT, 128 + signal.SIGINT)  # A shell shows both as 130.
    assert "" == done.stdout + done.stderr
