"""The slow tests that belong to tests/cli/store/test_yaml.py."""

import json
import re

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from tests.cli.store.yaml_cases import read

TEXTS = st.text(max_size=6) | st.sampled_from(["no", "010", "1.10", "22:22", "~", "", "<<", "=", "a/b", "2026-01-02", "a\nb\n"])


# PyYAML writes the string 1e3 without quotes, and JSON's exponents in another way.
TEXTS = TEXTS.filter(lambda text: not re.search(r"\d[eE][-+]?\d", text))


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.integers(-999, 999).map(lambda number: number / 8) | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3) | inner.map(lambda each: [each, each]),
    max_leaves=6,
)


STYLES = st.fixed_dictionaries(
    {
        "default_flow_style": st.sampled_from([None, False, True]),
        "default_style": st.sampled_from([None, None, '"', "|"]),
        "line_break": st.sampled_from(["\n", "\r\n"]),
        "explicit_start": st.booleans(),
    }
)


@given(st.dictionaries(TEXTS, VALUES, max_size=4), STYLES, st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]))
def test_the_same_keys_as_json(document, style, encoding):
    texts = yaml.safe_dump(document, sort_keys=False, **style), json.dumps(document)
    try:
        expected = read(texts[1], "a.json")
    except ValueError as error:
        expected = str(error)
    for text in texts:
        if isinstance(expected, str):
            with pytest.raises(ValueError, match=re.escape(expected.partition(" occurs twice")[0])):
                read(text)
        else:
            assert read(text, encoding=encoding) == expected
