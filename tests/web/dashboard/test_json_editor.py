"""The dashboard's editor indents JSON on request, and locates its syntax errors. Python's `json` is the test oracle."""

import json
from random import Random

import pytest

from tests.support.dashboard_steps import EVIL, answer, edit, put, save, stored

pytestmark = pytest.mark.long

DOCUMENT = {"2": 12345678901234567890, "1": [EVIL, 'a\\", {b: ', "  { } ", {}, [1.0, None]]}
LONG = {f"field {number}": {"port": number} for number in range(100)}


def cursor(tab):
    return tab.page.locator("#value-text").evaluate("area => area === document.activeElement ? area.selectionStart : null")


def height(tab):
    return tab.page.locator("#value-text").bounding_box()["height"]


@pytest.mark.parametrize("text", [json.dumps(DOCUMENT), '\ufeff{ "a" :\t[ ],\r\n"b":1.0 }\r\n'])
def test_json_that_is_saved_without_indenting_keeps_each_byte(cluster, node, tab, text):
    edit(tab, node, "a", text.encode())
    save(tab)
    assert text == stored(cluster, "a")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (json.dumps(DOCUMENT), json.dumps(DOCUMENT, indent=2)),
        (json.dumps(DOCUMENT, indent=8), json.dumps(DOCUMENT, indent=2)),
        ('{"a":1E400,"a":-0.10,"\\u0041":"\\/ :"}', '{\n  "a": 1E400,\n  "a": -0.10,\n  "\\u0041": "\\/ :"\n}'),
        ("\ufeff[{ },[\r\n]]\r\n", "\ufeff[\r\n  {},\r\n  []\r\n]\r\n"),
    ],
)
def test_indenting_moves_only_white_space(cluster, node, tab, text, expected):
    edit(tab, node, "a", text.encode())
    tab.page.click("#value-indent")
    assert text == stored(cluster, "a")
    save(tab)
    assert expected == stored(cluster, "a")


@pytest.mark.parametrize("text", ["db1", "[News] ", "{name}", "5"])
def test_other_text_is_not_treated_as_json(node, tab, text):
    edit(tab, node, "a", text.encode())
    assert tab.page.is_hidden("#value-indent")
    assert tab.page.is_hidden("#value-json")


@pytest.mark.parametrize("width", [1366, 390])
def test_the_editor_grows_with_its_value_and_keeps_save_in_view(node, tab, width):
    tab.page.set_viewport_size({"width": width, "height": 768})
    edit(tab, node, "a", json.dumps([0] * 8).encode())
    small = height(tab)
    tab.page.click("#value-indent")
    medium = height(tab)
    tab.page.fill("#value-text", json.dumps(LONG, indent=2))
    assert small < medium < height(tab)
    button = tab.page.locator("#value-save").bounding_box()
    dialog = tab.page.locator("#value").bounding_box()
    assert button["y"] + button["height"] <= dialog["y"] + dialog["height"]


@pytest.mark.parametrize("button", ["#value-indent", "#value-to-error"])
def test_a_stored_syntax_error_is_named_and_gets_the_cursor(node, tab, button):
    text = json.dumps(LONG, indent=2).replace('"port": 90', f'"port": 90 "{EVIL}"')
    with pytest.raises(json.JSONDecodeError) as raised:
        json.loads(text)
    edit(tab, node, "a", text.encode())
    tab.wait_for("#value-json", f"line {raised.value.lineno}, column {raised.value.colno}:")
    tab.page.click(button)
    assert raised.value.pos == cursor(tab)
    assert 0 < tab.page.locator("#value-text").evaluate("area => area.scrollTop")
    assert text == tab.page.input_value("#value-text")
    tab.page.fill("#value-text", "{}")
    tab.wait_for("#value-json", "Valid JSON")


@pytest.mark.parametrize("padding_count", [0, 200_000])
def test_the_question_about_broken_json_says_where_and_cancel_leads_there(node, tab, padding_count):
    edit(tab, node, "a", b"{}")
    text = f'\n{{"padding": "{"x" * padding_count}",\n "a": [1, ]}}'
    tab.page.fill("#value-text", text)
    tab.page.click("#value-save")
    answer(tab, "line 3, column 11", False)
    assert text.index("]") == cursor(tab)


def test_errors_are_located_where_python_finds_them(tab):
    """Python reports the start of a wrong word, number or string, and a browser can report the wrong character within it."""
    chance = Random(1)
    whole = json.dumps({"a": [1, True, {"b": None}], "c": {}, "d": [False, 25]}, indent=1)
    texts = []
    for _ in range(300):
        place = chance.randrange(1, len(whole))
        texts.append(whole[:place] + chance.choice(["", ",", "x", "]", "}", ":"]) + whole[place + 1 :])
    script = """async (texts) => {
        const { syntaxErrorIn } = await import('./dashboard/json.js');
        return texts.map((text) => syntaxErrorIn(text)?.position ?? null);
    }"""
    for text, position in zip(texts, tab.page.evaluate(script, texts), strict=True):
        try:
            json.loads(text)
        except json.JSONDecodeError as error:
            assert len(text[error.pos : position].split()) <= 2, text
            assert error.pos <= position or not text[position:].strip(), text
        else:
            assert position is None, text


@pytest.mark.parametrize(
    ("message", "words"),
    [
        ("JSON.parse: expected ':' at line 2 column 3 of the JSON data", "line 2, column 3: expected ':', at"),
        ("JSON Parse error: Expected ':'", "Invalid JSON: JSON Parse error: Expected ':'."),
    ],
    ids=["Firefox", "Safari"],
)
def test_the_messages_of_other_browsers_are_understood(node, tab, message, words):
    edit(tab, node, "a", b"{}")
    script = """(message) => {
        const { parse } = JSON;
        JSON.parse = (text) => { try { return parse(text) } catch { throw new SyntaxError(message) } };
    }"""
    tab.page.evaluate(script, message)
    tab.page.fill("#value-text", '{\n""1}')
    tab.wait_for("#value-json", words)


def test_indenting_can_be_undone_until_the_user_types(node, tab):
    edit(tab, node, "a", b'{"a":1}')
    tab.page.fill("#value-text", '{"a":2}')
    tab.page.dblclick("#value-indent")
    tab.page.click("#value-indent:text-is('Undo indenting')")
    assert '{"a":2}' == tab.page.input_value("#value-text")
    tab.page.click("#value-indent")
    tab.page.press("#value-text", " ")
    assert "Indent" == tab.text("#value-indent")


def test_a_value_that_would_become_too_long_is_not_indented(node, tab):
    text = json.dumps([[[[0]]]] * 12_000)
    edit(tab, node, "a", text.encode())
    tab.page.click("#value-indent")
    tab.wait_for("#value-json", "too long to indent")
    assert text == tab.page.input_value("#value-text")


def test_a_no_break_space_after_json_is_an_error(node, tab):
    edit(tab, node, "a", b"{}")
    tab.page.fill("#value-text", "{}\N{NO-BREAK SPACE}")
    tab.page.click("#value-save")
    answer(tab, "line 1, column 3", False)


def test_a_new_flag_with_broken_json_is_created_only_after_a_question(cluster, tab):
    tab.page.click("#new-key")
    tab.page.fill("#value-key", "web/flags/a")
    tab.page.check("[value=text]")
    tab.page.fill("#value-text", '{"state": "ENABLED",}')
    tab.page.click("#value-save")
    answer(tab, "Invalid JSON", False)
    assert stored(cluster, "web/flags/a") is None


def test_a_conflict_shows_the_changed_field_although_the_other_writer_has_indented(node, tab):
    tab.page.set_viewport_size({"width": 390, "height": 768})
    edit(tab, node, "a", json.dumps(LONG).encode())
    put(node, "a", json.dumps({**LONG, "field 70": "theirs"}, indent=2).encode())
    tab.page.click("#value-save")
    tab.wait_for("#value-problem", "theirs")
    assert tab.page.locator("#value-problem").evaluate("box => box.scrollHeight <= box.clientHeight")


def test_a_switch_in_place_of_a_definition_is_not_called_invalid_json(node, tab):
    edit(tab, node, "web/flags/a", b'{"state": "ENABLED", "variants": {"on": true}, "defaultVariant": "on"}')
    tab.page.check("[value=off]")
    tab.page.click("#value-save")
    tab.wait_for("#question[open]", "is off for all users")
    assert "JSON" not in tab.text("#question")
