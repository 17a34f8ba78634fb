"""Many more of the examples in tests/cli/importing/model/test_model_variables_generated.py."""

from importlib.util import find_spec

import pytest

from tests.support.requirements import require

require("pydantic_settings", find_spec("pydantic_settings"), 'pip install -e ".[integration]"')

from tests.support.drawn_variables import check_files  # noqa: E402


@pytest.mark.timeout(1500)
def test_a_file_gives_the_same_instance_or_a_message_with_the_line(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    check_files(10_000)
