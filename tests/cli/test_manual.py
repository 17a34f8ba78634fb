"""The command says where its manual is."""

import pytest

from hraft.cli import manual
from tests.cli.cli_doubles import run


@pytest.mark.parametrize(
    ("packages", "pages"),
    [("clone", "clone/docs"), ("venv/lib/python3/site-packages", "venv/share/doc/hraft"), ("target", "target/share/doc/hraft")],
)
def test_the_help_and_the_doctor_name_the_directory_of_the_pages(tmp_path, monkeypatch, packages, pages):
    monkeypatch.setattr(manual, "__file__", str(tmp_path / packages / "hraft" / "cli" / "manual.py"))
    (tmp_path / pages).mkdir(parents=True)
    (tmp_path / pages / "operate").mkdir()
    (tmp_path / pages / "operate/split-brain.md").touch()
    for words in (["--help"], ["doctor", "--dir", str(tmp_path)]):
        assert f"is in {tmp_path / pages}\n" in run(None, *words)[1]
