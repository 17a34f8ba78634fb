"""The dashboard stores what the user means, asks before a probable mistake, and discards no edit unasked."""

import json
from itertools import product
from types import SimpleNamespace

import pytest

from hraft import limits
from hraft.cli.store.flag_put import warning_for_change
from hraft.contrib.flag_values import FlagValue
from hraft.lock_keys import lock_of
from tests.support.dashboard_steps import EVIL, answer, edit, hold_lock, put, save, stored

pytestmark = pytest.mark.long

FLAG = "web/flags/checkout"
DEFINITION = '{"variants": {"a": true}, "defaultVariant": "a"}'
SWITCHES_AND_PERCENTAGES = ("on", "OFF", "true", " yes\n", "\ufeffno", "t", "0", "1", "10%", "0%", "100 %", ".5%", "1%")
OTHER_TEXTS = ("", "onn", "4", "25", "0.5", "1e3", "1e999", "101%", "0,5%", "1.234%", "-1%", "%", "null", '"on"')


def test_the_page_asks_about_a_flag_exactly_where_the_command_warns(tab):
    old_texts = (*SWITCHES_AND_PERCENTAGES, *OTHER_TEXTS)
    cases = [list(case) for case in product(old_texts, (*old_texts, DEFINITION, "{}", '["variants"]'))]
    script = """async ([key, cases]) => {
        const { doubtAbout } = await import('./dashboard/kinds.js');
        return cases.filter(([old, text]) => doubtAbout({ key }, old, text));
    }"""
    warned = [[old, new] for old, new in cases if warning_for_change(SimpleNamespace(key=b"", value=old.encode()), new.encode())]
    assert ["10%", "1"] in warned
    assert warned == tab.page.evaluate(script, [FLAG, cases])
    assert [] == tab.page.evaluate(script, ["web/myflags/a", cases])


def test_the_page_recognises_the_same_locks_as_the_node(tab):
    script = "async (key) => (await import('./dashboard/kinds.js')).kindOf({ key, lease: 26 })"
    for folder, name in product(("", "a/", "/locks/"), ("1a", "1b", f"lock-{26:016x}", f"leader-{26:016x}", "leader", "lock-1a")):
        _, kind = lock_of(f"{folder}{name}".encode(), 26) or (None, "expires")
        assert kind == tab.page.evaluate(script, folder + name)


def test_1_replaces_a_percentage_only_after_a_question(cluster, node, tab):
    edit(tab, node, FLAG, b"10%")
    tab.page.check("[value=text]")
    tab.page.fill("#value-text", "1")
    for is_confirmed, expected in ((False, "10%"), (True, "1")):
        tab.page.click("#value-save")
        answer(tab, "on for all users", is_confirmed)
        tab.page.wait_for_selector("#value", state="hidden" if is_confirmed else "visible")
        assert expected == stored(cluster, FLAG)


def test_the_control_appends_the_percent_sign_and_refuses_a_comma(cluster, node, tab):
    edit(tab, node, FLAG, b"10%")
    tab.page.fill("#flag-percentage", "0,5")
    tab.page.click("#value-save")
    tab.wait_for("#flag-meaning", "such as 0.5")
    tab.page.fill("#flag-percentage", "1")
    tab.wait_for("#flag-meaning", "on for 1 of 100 users")
    save(tab)
    assert "1%" == stored(cluster, FLAG)
    assert 2 == node.ask("GET", f"/v1/kv/{FLAG}").json()["version"]


def test_a_switch_keeps_its_spelling_and_a_number_opens_as_text(cluster, node, tab):
    edit(tab, node, FLAG, b"true")
    tab.page.check("[value=off]")
    save(tab)
    assert "false" == stored(cluster, FLAG)
    edit(tab, node, FLAG, b"1")
    tab.page.fill("#value-text", "4")
    save(tab)
    assert "4" == stored(cluster, FLAG)


def test_trying_a_switch_does_not_lose_a_definition(node, tab):
    edit(tab, node, FLAG, DEFINITION.encode())
    tab.page.check("[value=on]")
    tab.page.click("#value-save")
    answer(tab, "replaces the flag", False)
    tab.page.check("[value=text]")
    assert DEFINITION == tab.page.input_value("#value-text")


def test_a_new_flag_needs_a_choice(cluster, tab):
    tab.page.click("#new-key")
    tab.page.fill("#value-key", FLAG)
    tab.page.click("#value-save")
    tab.page.check("[value=off]")
    save(tab)
    assert "off" == stored(cluster, FLAG)


def test_an_opened_key_takes_typing_and_keeps_its_byte_order_mark_first(cluster, node, tab):
    edit(tab, node, "a", "\ufeffb".encode())
    tab.page.keyboard.press("Control+Home")
    tab.page.keyboard.type("a")
    save(tab)
    assert "\ufeffab" == stored(cluster, "a")


def test_only_mixed_line_ends_get_a_warning(node, tab):
    edit(tab, node, "mixed", b"a\r\nb\nc")
    assert tab.page.is_visible("#value-line-ends")
    edit(tab, node, "windows", b"a\r\nb\r\nc")
    assert tab.page.is_hidden("#value-line-ends")


@pytest.mark.parametrize("value", [b"\xfe", b"text"])
def test_a_typed_and_erased_character_empties_no_stored_or_restored_binary_value(node, tab, value):
    edit(tab, node, "a", b"\xff", value)
    if value == b"text":
        tab.page.click("#value-history .change button")
    tab.page.press("#value-text", "a")
    tab.page.press("#value-text", "Backspace")
    tab.page.click("#value-save")
    answer(tab, "binary data with an empty value", False)
    assert value == node.ask("GET", "/v1/kv/a?raw").body


def test_a_key_that_has_expired_during_the_edit_is_recreated_only_after_a_question(cluster, node, tab):
    put(node, "a?ttl=600", b"old")
    edit(tab, node, "a")
    tab.wait_for("#value-kind", "This key expires on")
    tab.wait_for("#value-history", "reaches back")
    assert "--enable" not in tab.text("#value-history")
    node.ask("DELETE", f"/v1/leases/{node.ask('GET', '/v1/kv/a').json()['lease']}")
    tab.page.fill("#value-text", "new")
    tab.page.click("#value-save")
    tab.wait_for("#value-problem", "has expired")
    tab.page.click("#value-save")
    answer(tab, "never expires", False)
    assert stored(cluster, "a") is None


def test_the_keys_of_locks_elections_and_jobs_say_what_they_are(node, tab):
    put(node, "job/once", b"release-1")
    put(node, "db/leader?ttl=600", b"me")
    for key, words in (
        (hold_lock(node, "nightly"), "a lock"),
        (hold_lock(node, "job/once"), "run a job"),
        ("db/leader", "leads"),
        ("job/once", "progress of a job"),
    ):
        edit(tab, node, key)
        tab.wait_for("#value-kind", words)
        for button in ("#value-save", "#value-delete"):
            tab.page.click(button)
            answer(tab, words, False)


@pytest.mark.parametrize("button", ["#value-delete", "#lock-list button"])
def test_neither_a_double_click_nor_a_second_enter_confirms(cluster, node, tab, button):
    page, key = tab.page, hold_lock(node, "nightly")
    if button == "#value-delete":
        edit(tab, node, key)
    else:
        page.click("#to-locks")
    page.click(button)
    page.hover("#question-yes")
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    assert page.is_visible("#question")
    page.keyboard.press("Enter")
    page.wait_for_selector("#question", state="hidden")
    assert stored(cluster, key) is not None
    for name in ("Enter", "Tab", "Enter"):
        page.keyboard.press(name)
    tab.wait_for("#status", "✓")
    assert stored(cluster, key) is None


WAYS_OUT = {
    "Escape": lambda page: page.keyboard.press("Escape"),
    "button": lambda page: page.click("#value-close"),
    "back": lambda page: page.go_back(),
    "browser": lambda page: page.evaluate("document.getElementById('value').close()"),
}


@pytest.mark.parametrize("way", WAYS_OUT)
def test_an_edit_is_discarded_only_after_a_question(node, tab, way):
    edit(tab, node, "a", b"old")
    tab.page.fill("#value-text", "new")
    for _ in range(3):
        WAYS_OUT[way](tab.page)
        tab.page.wait_for_selector("#question")
        tab.page.keyboard.press("Escape")
        tab.page.wait_for_url("**/#key=a")
        assert tab.page.is_visible("#value")
        assert "new" == tab.page.input_value("#value-text")
    WAYS_OUT[way](tab.page)
    answer(tab, "discards your edit", True)
    tab.page.wait_for_selector("#value", state="hidden")
    tab.page.wait_for_url("**/#keys")


def test_a_reload_asks_before_it_discards_an_edit(node, tab):
    edit(tab, node, "a", b"old")
    tab.page.fill("#value-text", "new")
    tab.page.on("dialog", lambda dialog: dialog.dismiss())
    with tab.page.expect_event("dialog"):
        tab.page.evaluate("setTimeout(() => location.reload())")
    assert "new" == tab.page.input_value("#value-text")


@pytest.mark.parametrize("button", ["#value-reload", "#value-history .change button"])
def test_another_value_replaces_an_edit_only_after_a_question(node, tab, button):
    edit(tab, node, "a", b"old")
    tab.page.fill("#value-text", "mine")
    put(node, "a", b"theirs")
    tab.page.click("#value-save")
    tab.page.click(button)
    answer(tab, "discards your edit", False)
    assert "mine" == tab.page.input_value("#value-text")


@pytest.mark.parametrize(("text", "words"), [("db2\n", "line break"), ("db2 ", "a space"), (" db2", "begins with")])
def test_added_white_space_is_saved_only_after_a_question(cluster, node, tab, text, words):
    edit(tab, node, "web/host", b"db1")
    tab.page.fill("#value-text", text)
    tab.page.click("#value-save")
    answer(tab, words, False)
    assert "db1" == stored(cluster, "web/host")


def test_enter_after_the_name_of_a_new_key_leads_to_its_value(cluster, tab):
    tab.page.click("#new-key")
    tab.page.keyboard.type("web/host\ndb1")
    save(tab)
    assert "db1" == stored(cluster, "web/host")


@pytest.mark.parametrize("value", [b"5", b"blue", b'{"state": "ENABLED", "variants": {"a": "x"}, "defaultVariant": "a"}'])
def test_a_flag_that_is_no_boolean_offers_no_switch(node, tab, value):
    edit(tab, node, FLAG, value)
    assert not tab.page.is_visible("[value=off]")


def test_a_disabled_definition_says_that_checks_return_their_defaults(node, tab):
    edit(tab, node, FLAG, b'{"state": "DISABLED", "variants": {"a": true}, "defaultVariant": "a"}')
    tab.wait_for("#flag-meaning", "return their defaults")


def test_a_conflict_shows_a_change_at_the_end_of_a_long_value(node, tab):
    edit(tab, node, "web/long", b"x" * 900 + b"first")
    put(node, "web/long", b"x" * 900 + b"second")
    tab.page.fill("#value-text", "mine")
    tab.page.click("#value-save")
    tab.wait_for("#value-problem", "second")


def test_a_conflict_shows_markup_in_the_other_change_as_text(node, tab):
    edit(tab, node, "a", b"old")
    put(node, "a", EVIL.encode())
    tab.page.fill("#value-text", "mine")
    tab.page.click("#value-save")
    tab.wait_for("#value-problem", EVIL)


def test_wanted_white_space_is_saved_after_one_confirmation(cluster, node, tab):
    edit(tab, node, "web/subject", b"[Old]")
    tab.page.fill("#value-text", "[News] ")
    tab.page.click("#value-save")
    answer(tab, "a space", True)
    tab.page.wait_for_selector("#value", state="hidden")
    assert "[News] " == stored(cluster, "web/subject")


@pytest.mark.parametrize(
    ("key", "old", "new"),
    [("a", "one", "one\ntwo\n"), ("a", "one\n", "two\n"), ("a", "{}", '{"a": 1}\n'), (FLAG, "blue", "green\n")],
)
def test_harmless_white_space_needs_no_question(cluster, node, tab, key, old, new):
    edit(tab, node, key, old.encode())
    tab.page.fill("#value-text", new)
    save(tab)
    assert new == stored(cluster, key)


def test_a_restored_value_with_white_space_needs_no_question(cluster, node, tab):
    edit(tab, node, "a", b"one ", b"two")
    tab.page.click("#value-history .change button")
    save(tab)
    assert "one " == stored(cluster, "a")


def test_the_button_still_creates_an_empty_key(cluster, tab):
    tab.page.click("#new-key")
    tab.page.keyboard.type("web/empty\n")
    save(tab)
    assert "" == stored(cluster, "web/empty")


def test_a_new_key_gets_the_name_of_its_folder_only_after_a_question(cluster, node, tab):
    put(node, "web/a", b"1")
    tab.page.click("#key-list button:text-is('web/')")
    tab.page.click("#new-key")
    tab.page.fill("#value-text", "1")
    tab.page.click("#value-save")
    answer(tab, "ends with a slash", False)
    assert stored(cluster, "web/") is None


def test_a_phone_does_not_capitalize_a_value(tab):
    assert "off" == tab.page.get_attribute("#value-text", "autocapitalize")


@pytest.mark.parametrize(("old", "new"), [("40%", "off"), ("yes", "no"), ("1", "0")])
def test_a_boolean_flag_can_be_switched_off(cluster, node, tab, old, new):
    edit(tab, node, FLAG, old.encode())
    tab.page.check("[value=off]")
    save(tab)
    assert new == stored(cluster, FLAG)


def test_off_in_place_of_a_string_is_not_said_to_switch_the_flag_off(node, tab):
    edit(tab, node, FLAG, b"blue")
    tab.page.fill("#value-text", "off")
    tab.wait_for("#flag-meaning", "does not switch a flag that is a string")


def test_a_mistyped_switch_can_be_mended_as_text(cluster, node, tab):
    edit(tab, node, FLAG, b"40")
    tab.page.fill("#value-text", "40%")
    save(tab)
    assert "40%" == stored(cluster, FLAG)


@pytest.mark.parametrize("state", ["ENABLED", "DISABLED", "disabled", "OFF", None])
def test_the_sentence_about_a_definition_agrees_with_the_provider(node, tab, state):
    definition = {"variants": {"a": True}, "defaultVariant": "a"} | ({"state": state} if state else {})
    value = json.dumps(definition).encode()
    flag = FlagValue("checkout", value)
    edit(tab, node, FLAG, value)
    assert (flag.is_disabled or bool(flag.problem)) == ("return their defaults" in tab.text("#flag-meaning"))


@pytest.mark.parametrize("text", ["25", DEFINITION.replace("variants", "variant")])
def test_a_definition_stops_being_one_only_after_a_question(cluster, node, tab, text):
    edit(tab, node, FLAG, DEFINITION.encode())
    tab.page.fill("#value-text", text)
    tab.page.click("#value-save")
    answer(tab, "replaces the flag\u2019s definition", False)
    assert DEFINITION == stored(cluster, FLAG)


def test_a_typed_definition_behind_another_choice_is_discarded_only_after_a_question(node, tab):
    edit(tab, node, FLAG, b"on")
    tab.page.check("[value=text]")
    tab.page.fill("#value-text", DEFINITION)
    tab.page.check("[value=on]")
    tab.page.click("#value-close")
    answer(tab, "discards your edit", False)
    tab.page.check("[value=text]")
    assert DEFINITION == tab.page.input_value("#value-text")


def test_a_key_can_be_deleted_after_a_conflict(cluster, node, tab):
    edit(tab, node, "colour", b"red")
    put(node, "colour", b"green")
    tab.page.click("#value-delete")
    answer(tab, "Delete colour?", True)
    tab.wait_for("#value-problem", "green")
    assert "green" == stored(cluster, "colour")
    tab.page.click("#value-delete")
    answer(tab, "Delete colour?", True)
    tab.wait_for("#status", "Deleted: colour")
    assert stored(cluster, "colour") is None


def create(tab, name, text):
    tab.page.click("#new-key")
    tab.page.fill("#value-key", name)
    tab.page.fill("#value-text", text)
    tab.page.click("#value-save")


@pytest.mark.parametrize(
    ("old", "broken"),
    [(None, '{"port": 5432,}'), (b"plain", '{"port": 5432,}'), (None, "{'host': 'db'}"), (None, "{port: 1}"), (None, "[1, 2,]")],
)
def test_broken_json_gets_a_question_although_the_key_had_no_json(cluster, node, tab, old, broken):
    if old is None:
        create(tab, "db", broken)
    else:
        edit(tab, node, "db", old)
        tab.page.fill("#value-text", broken)
        tab.page.click("#value-save")
    answer(tab, "Invalid JSON in line 1", False)
    assert (old and old.decode()) == stored(cluster, "db")


def test_a_template_that_resembles_json_is_edited_without_a_question(node, tab):
    edit(tab, node, "template", b'{"port": {{ port }}}')
    tab.page.fill("#value-text", '{"host": {{ host }}}')
    save(tab)


@pytest.mark.parametrize(("name", "words"), [(" web/a", "begins with"), ("web/a ", "ends with"), ("web/ a", "beside a slash")])
def test_stray_white_space_in_a_new_name_gets_a_question(node, tab, name, words):
    create(tab, name, "1")
    answer(tab, words, False)
    assert [] == node.ask("GET", "/v1/kv?prefix=").json()["kvs"]


def test_a_deleted_key_is_not_created_empty_without_a_question(cluster, node, tab):
    put(node, "colour", b"red")
    node.ask("DELETE", "/v1/kv/colour")
    tab.page.evaluate("location.hash = 'key=colour'")
    tab.wait_for("#value-problem", "does not exist")
    tab.page.click("#value-save")
    answer(tab, "with an empty value", False)
    assert stored(cluster, "colour") is None


def test_a_binary_value_is_shown_as_bytes_and_replaced_only_after_a_question(node, tab):
    value = bytes(range(255, -1, -1)) * 20
    put(node, "logo", value)
    tab.wait_for("#key-list", "(5,120 bytes) ff fe fd")
    edit(tab, node, "logo")
    dump = tab.text("#value-bytes").splitlines()
    assert dump[0].startswith("000000  ff fe fd")
    assert "… and 1,024 more" == dump[-1]
    assert tab.page.is_disabled("#value-save")
    tab.page.fill("#value-text", "text")
    tab.page.click("#value-save")
    answer(tab, "replaces binary data with text", False)
    assert value == node.ask("GET", "/v1/kv/logo?raw").body
    tab.page.click("#value-save")
    answer(tab, "replaces binary data with text", True)
    tab.wait_for("#status", "Saved: logo")
    assert b"text" == node.ask("GET", "/v1/kv/logo?raw").body


def test_a_value_near_the_size_limit_is_edited_byte_for_byte(node, tab):
    value = (b"x" * 1023 + b"\n") * (limits.REQUEST_BODY_BYTES // 1024 - 4)
    edit(tab, node, "large", value)
    tab.page.keyboard.type("a")
    save(tab)
    assert b"a" + value == node.ask("GET", "/v1/kv/large?raw").body


def test_an_edit_beyond_the_size_limit_is_refused_and_stays_in_the_editor(node, tab):
    value = (b"x" * 1023 + b"\n") * (limits.REQUEST_BODY_BYTES // 1024)
    edit(tab, node, "large", value)
    tab.page.keyboard.type("a")
    tab.page.click("#value-save")
    tab.wait_for("#value-problem", "Nothing was changed")
    assert str(limits.REQUEST_BODY_BYTES) in tab.text("#value-problem")
    assert tab.page.input_value("#value-text").startswith("ax")
    assert value == node.ask("GET", "/v1/kv/large?raw").body
