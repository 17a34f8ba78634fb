"""The jq command that `hraft import --prune` suggests for an export of Consul or etcd."""

import json
import shlex
import subprocess

import pytest

from tests.cli.cli_doubles import run
from tests.cli.store.doubled_prefix_cases import consul_export, etcd_export, stored_node
from tests.support.requirements import needs_posix, needs_program


@needs_posix
@needs_program("jq")
@pytest.mark.parametrize("export", [consul_export, etcd_export])
@pytest.mark.parametrize("others", [{}, {"db/host": "h"}], ids=["of the prefix", "of the whole store"])
def test_the_suggested_command_prunes_the_keys_in_place(tmp_path, export, others) -> None:
    node, path = stored_node(), tmp_path / "it's.json"
    wanted = {"web/": "", "web/size": "2", "web/größe": "1.10"}
    path.write_text(json.dumps(export(wanted | others)))
    result, _ = run(node, "import", str(path), "--prefix", "web/", "--prune")
    words = shlex.split(result.stderr.splitlines()[-1])
    filtered = subprocess.check_output(words[: words.index("|")])
    result, _ = run(node, *words[words.index("import") :], stdin=filtered)
    assert (0, wanted, {}) == (result.exit_code, node.values("web/"), node.values("db/"))
