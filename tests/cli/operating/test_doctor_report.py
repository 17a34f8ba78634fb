"""The file of `hraft doctor --save`."""

import os

from hraft.cli.operating.doctor.report import save_report
from tests.support.requirements import needs_posix


@needs_posix
def test_only_the_owner_can_read_a_report_that_replaces_a_file(tmp_path):
    path = tmp_path / "report.json"
    path.touch()
    path.chmod(0o644)
    save_report(str(path), [], {})
    assert 0o600 == path.stat().st_mode & 0o777


@needs_posix
def test_a_pipe_keeps_its_mode(tmp_path):
    path = tmp_path / "pipe"
    os.mkfifo(path)
    path.chmod(0o644)
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb"):
        save_report(str(path), [], {})
    assert 0o644 == path.stat().st_mode & 0o777
