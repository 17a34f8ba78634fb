"""A YAML file has the keys of the same document as JSON. PyYAML's own writer and loader are the judges."""

import json
import re
import sys

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from hraft.cli.importing.key_files.formats import read_keys


def read(text, name="a.yaml", warn=pytest.fail, encoding="utf-8"):
    return {key: (type(value), value) for key, value in read_keys(text.encode(encoding), name, None, warn).items()}


def test_comments_anchors_and_merges():
    text = """# settings
---
base: &base {host: a, port: 1}  # shared
other: &other {<<: *base, host: b, user: ~}
db:
  port: 2
  <<: [*other, *base]
  debug: True
  note: |
    Zoë
    # stays
"""
    assert read((text + "---\n").replace("\n", "\r\n"), "env.yml") == read(json.dumps(yaml.safe_load(text)), "a.json")


@pytest.mark.parametrize(
    "text", ["no", "On", "010", "22:22", "0x1F", "0o17", "089", "1_000", "+49", ".5", ".inf", "1.10", "1e3", "2026-13-45"]
)
def test_a_scalar_keeps_its_text(text):
    warnings = []
    found = read(f"\n{text}: {text}", warn=warnings.append)
    assert found[text.encode()][1] == text.encode()
    assert [each[:7] for each in warnings] == ([] if text in ("1.10", "1e3", "2026-13-45") else ["line 2:"])


def test_a_value_that_became_a_comment_gets_a_warning():
    read("a: # not set\ncolour: #fff", warn=(warnings := []).append)
    assert [each[:7] for each in warnings] == ["line 2:"]


def test_an_anchor_without_a_value_is_null_with_a_warning():
    assert read("a: &SECRET\nb: *SECRET", warn=(warnings := []).append) == read('{"a": null, "b": null}', "a.json")
    assert warnings == ["line 1: the value is null; put one that begins with & in quotes"]


def test_an_exponent_is_a_number_as_in_json():
    assert read("a: 1e-3\nb: [1e-3]") == read('{"a": 1e-3, "b": [1e-3]}', "a.json")
    assert "1e-3" == yaml.safe_load("1e-3"), "the application's own loader must stay as it is"


@pytest.mark.parametrize(
    "text",
    [
        "a: 1\t# comment",
        "a:\t1",
        "a: b\t\nc: d\te",
        "urls: [http://a/b?x=1]",
        "encode: {base64: none}",
        "header: {cluster_id: 1, revision: 2}",
        "{format: 1, cluster_id: 2, index: 3}",
        "? a\n: &b [c?d]",
    ],
)
def test_what_libyaml_reads(text):
    expected = read(json.dumps({"x": yaml.load(text, yaml.CSafeLoader)}), "a.json")
    assert read(text) == {key.removeprefix(b"x/"): value for key, value in expected.items()}


def test_each_null_gets_a_warning_with_its_line():
    text = b"a: &a\n  password:\n  port: 1\nb: {<<: *a, on: true, list: [~], word: 'null', empty: ''}\ntoken: ~ # none"
    read_keys(text, "a.yaml", None, (warnings := []).append, warns_of_types=True)
    assert [each.partition(" has")[0] for each in warnings] == ["line 2: 'a/password'", "line 2: 'b/password'", "line 5: 'token'"]


def _aliases(form):
    return "a0: &a0 {a: 1}\n" + "".join(f"a{n + 1}: &a{n + 1} {form % ', '.join([f'*a{n}'] * 9)}\n" for n in range(30))


REFUSALS = {
    "line 3: 'b' occurs twice in one mapping, first in line 2": "a:\n  b: 1\n  'b': 1",
    "line 3: a second document": "a: 1\n---\nb: 2",
    "line 2: the tag": "\na: !SECRET b",
    "line 1: .*tag handle": "a: !SECRET!b",
    "line 1: .*the value that it stands for": "a: !include b.yaml",
    "line 3: it is not YAML": "a: 1\t# libyaml reads this\nb: 2\n]",
    "line 1: .*would be lost": "a: !!null SECRET",
    "line 3: the key 'a/b' has another value in line 1": "a/b: 1\na:\n  b: 2",
    "line 1: the tag": "a: !!python/tuple [1]",
    "it is nested too deeply": "a: &a [*a]",
    "the aliases add": _aliases("[%s]"),
    "the aliases add more": _aliases("{<<: [%s]}"),
    "aliases .* names": f"a: &a\n  ? {'x' * 20_000}\n  : 1\nb: [{'*a, ' * 900}]",
    "aliases .* characters": f"a: &a {'x' * 20_000}\nb: [{'*a, ' * 900}]",
    "line 1: it is nested": "a: " + "[" * 200 + "]" * 200,
    "line 3: the anchor is already defined in line 1; rename": "a: &SECRET 1\nb: *SECRET\nc: &SECRET 2",
    "line 1: put a value that begins with & in quotes": "password: &pa:SECRET",
    "line 2: the tag is not": "\n!SECRET a: b",
    "line 2: it begins with a byte order mark": "a:\n\ufeffb: 1",
    "line 3: .*quoted scalar in line 1": 'a: "SECRET\nb: 1\n',
    "line 1 has a no-break space": "a:\xa01\nb: 2",
    "line 2: it is nested": "a:\n" + "- " * 500_000,
    "line 2: .*instead of tabs": "a:\n\tb: 1",
    "line 1: .*Markdown": "```yaml\na: 1\n```",
    "line 1: .*begins with @ in quotes": "a: @SECRET",
    "line 2: it is indented with": "a:\n\xa0\xa0b: 1",
    "line 2: YAML does not allow": "a: 1\nb: \x1b",
    "line 1: .*undefined alias": "a: *SECRET",
    "line 1: a name cannot": "a: {{ b }}",
    "line 1: << needs": "<<: 1",
    "line 1: write a mapping": "A=1",
    "surrogate|write the character itself": r'a: "\ud83d\ude00"',
    "line 1: it is not YAML": r'a: "\UFFFFFFFF"',
    "it is empty": "# nothing\n---\n",
}


@pytest.mark.parametrize("message", REFUSALS)
def test_a_refusal_names_the_line(message):
    with pytest.raises(ValueError, match=message) as caught:
        read(REFUSALS[message])
    assert "SECRET" not in str(caught.value)


def test_without_the_library(monkeypatch):
    monkeypatch.setitem(sys.modules, "yaml", None)
    with pytest.raises(ValueError, match="the extra `yaml`"):
        read("a: 1")


# JSON writes larger code points as surrogate pairs, which YAML does not have.
CHARACTERS = st.characters(codec="utf-8", max_codepoint=0xFFFF)
TEXTS = st.text(CHARACTERS, max_size=6) | st.sampled_from(
    ["no", "010", "1.10", "22:22", "~", "", "<<", "=", "a/b", "2026-01-02", "a\nb\n"]
)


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


@pytest.mark.slow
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
