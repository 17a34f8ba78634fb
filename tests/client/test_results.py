"""The results of the client's calls."""

from typing import get_type_hints

import pytest

from hraft.client.results import DeleteDone, DeleteResult, KeyValue


@pytest.mark.parametrize("result", [KeyValue, DeleteResult, DeleteDone])
def test_only_fields_have_type_hints(result):
    assert result.__struct_fields__ == tuple(get_type_hints(result))
