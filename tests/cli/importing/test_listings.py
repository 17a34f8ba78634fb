"""Output that describes keys is not taken for a file of settings in silence."""

import pytest

from hraft.cli.importing.key_files.entries import Incomplete
from hraft.cli.importing.key_files.formats import read_keys

RECORD = b'{"key":"a","value":"1","create_revision":2,"mod_revision":2,"version":1,"lease":null}\n'


@pytest.mark.parametrize(
    "data",
    [
        RECORD,
        b'{"kvs":[%b],"next":null,"count":1,"revision":2}' % RECORD,
        b'{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"1"}]}}',
    ],
)
def test_a_listing_gets_a_warning_and_prunes_nothing(data):
    read_keys(data, "stdin", None, (warnings := []).append)
    assert [type(each) for each in warnings] == [Incomplete]


@pytest.mark.parametrize(
    ("data", "advice"), [(RECORD * 2, "`hraft export`"), (b'{"format":1,"cluster_id":"c","index":4}\n{}\n', "--from-backup")]
)
def test_lines_of_json_are_refused_with_advice(data, advice):
    with pytest.raises(ValueError, match=advice):
        read_keys(data, "stdin", None, pytest.fail)


def test_an_export_with_the_same_names_is_no_listing():
    assert len(read_keys(b'{"format": "1", "cluster_id": "c", "index": "4"}', "stdin", None, pytest.fail)) == 3
