"""The `hraft` command without a cluster: what is printed for whom, and which exit code tells what."""

from __future__ import annotations

import io
import json
import os
from collections.abc import AsyncIterator
from contextlib import redirect_stderr
from types import SimpleNamespace
from typing import Any
from unittest import TestCase
from unittest.mock import patch

import click
import pytest
from cli_doubles import Terminal, run

from hraft.cli.bench import bench, requests
from hraft.cli.keys import read_input
from hraft.cli.printing import Printing, field, shortened, shown
from hraft.client.credentials import Credentials
from hraft.client.errors import (
    BadResponse,
    Compacted,
    ConditionFailed,
    LeaseNotFound,
    LimitReached,
    LockLost,
    LockTimeout,
    LoginNeeded,
    OutcomeUnknown,
    Refused,
    Unavailable,
)
from hraft.client.results import Change, ClusterView, DeleteResult, Event, KeyValue, Member, PutResult
from hraft.limits import DELETE_KEYS_COUNT

PAIR = KeyValue(b"a", b"1", 3, 7, 2, None)
BINARY = KeyValue(b"\xff", b"\x1b[31m\x00", 4, 4, 1, 9)


class Changes:
    """A watch that has these changes and then ends."""

    def __init__(self, changes: list[Change]) -> None:
        self.changes = changes

    async def __aenter__(self) -> AsyncIterator[Change]:
        return self.each()

    async def __aexit__(self, *_: object) -> None:
        pass

    async def each(self) -> AsyncIterator[Change]:
        for change in self.changes:
            yield change


class TerminalInput(io.BytesIO):
    """The keyboard of a terminal."""

    def isatty(self) -> bool:
        return True


class DoubleClient:
    """Answers with what it was given, or fails with it; remembers what was asked."""

    def __init__(self, **answers: Any) -> None:
        self.answers = answers
        self.asked: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = []

    def __getattr__(self, name: str) -> Any:
        answer = self.answers[name]

        def note(arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
            self.asked.append((name, arguments, options))

        async def call(*arguments: Any, **options: Any) -> Any:
            note(arguments, options)
            if isinstance(answer, Exception):
                raise answer
            return answer

        async def items(*arguments: Any, **options: Any) -> AsyncIterator[Any]:
            note(arguments, options)
            for each in answer:
                yield each

        def watch(*arguments: Any, **options: Any) -> Any:
            note(arguments, options)
            return Changes(answer)

        return {"items": items, "watch": watch}.get(name, call)


class GetTests(TestCase):
    def test_for_a_pipe(self) -> None:
        """The value with any bytes, and a newline. With --raw, only the value."""
        self.assertEqual("1\n", run(DoubleClient(get=PAIR), "get", "a")[1])
        self.assertEqual("1", run(DoubleClient(get=PAIR), "get", "a", "--raw")[1])

    def test_for_a_terminal(self) -> None:
        """Nothing that a terminal would obey: a value may come from any client."""
        self.assertEqual("\\x1b[31m\\x00\n", run(DoubleClient(get=BINARY), "get", "a", is_terminal=True)[1])

    def test_for_a_script(self) -> None:
        """One line of JSON; bytes that are no text in base64 under a name of their own."""
        told = json.loads(run(DoubleClient(get=BINARY), "get", "a", is_json=True)[1])
        self.assertEqual(("/w==", "\x1b[31m\x00", 9, 4), (told["key_base64"], told["value"], told["lease"], told["mod_revision"]))

    def test_a_key_that_is_not_there(self) -> None:
        """Exit code 1, and nothing on stdout that could be taken for a value."""
        result, out = run(DoubleClient(get=None), "get", "a")
        self.assertEqual((1, "", "hraft: key a does not exist\n"), (result.exit_code, out, result.stderr))
        result, out = run(DoubleClient(get=None), "get", "a", is_json=True)
        self.assertEqual((1, "", "key_not_found"), (result.exit_code, out, json.loads(result.stderr)["error"]))

    def test_the_level_is_passed_on(self) -> None:
        """A stale read must be asked for, and only then."""
        client = DoubleClient(get=PAIR)
        run(client, "get", "a", "--level", "stale")
        run(client, "get", "a")
        self.assertEqual(["stale", "linearizable"], [options["level"] for _, _, options in client.asked])

    def test_an_earlier_revision(self) -> None:
        """The message says when the key did not exist."""
        client = DoubleClient(get=None)
        result, _ = run(client, "get", "a", "--revision", "7")
        self.assertEqual("hraft: key a did not exist at revision 7\n", result.stderr)
        self.assertEqual(7, client.asked[0][2]["revision"])


class PutAndDeleteTests(TestCase):
    def test_a_time_to_live(self) -> None:
        """A key has one lifetime."""
        client = DoubleClient(put=PutResult(b"a", 7, 7, 1))
        run(client, "put", "a", "1", "--ttl", "60")
        self.assertEqual(60, client.asked[0][2]["ttl_seconds"])
        self.assertIn("either --lease or --ttl", run(client, "put", "a", "1", "--ttl", "60", "--lease", "7")[0].stderr)

    def test_an_increment(self) -> None:
        """The sum is printed. Negative numbers need no special syntax."""
        client = DoubleClient(increment=-4)
        self.assertEqual("-4\n", run(client, "increment", "a", "--by", "-5")[1])
        self.assertEqual({"key": "a", "value": -4}, json.loads(run(client, "increment", "a", "--ttl", "60", is_json=True)[1]))
        self.assertEqual(
            [((b"a", -5), {"ttl_seconds": None}), ((b"a", 1), {"ttl_seconds": 60})], [asked[1:] for asked in client.asked]
        )

    def test_a_value_from_stdin(self) -> None:
        """Any bytes, which an argument cannot have."""
        client = DoubleClient(put=PutResult(b"a", 7, 7, 1))
        result, _ = run(client, "put", "a", stdin=b"\x00\xff\n")
        self.assertEqual((0, (b"a", b"\x00\xff\n")), (result.exit_code, client.asked[0][1]))

    def test_a_value_from_a_terminal(self) -> None:
        """The command explains what it waits for."""
        errors = io.StringIO()
        with redirect_stderr(errors):
            self.assertEqual(b"1\n", read_input(TerminalInput(b"1\n")))
        self.assertIn("Ctrl-D", errors.getvalue())

    def test_conditions(self) -> None:
        """They are passed on unchanged, and cannot be combined."""
        client = DoubleClient(put=PutResult(b"a", 7, 7, 1))
        run(client, "put", "a", "1", "--if-revision", "3", "--lease", "5")
        expected = {"lease": 5, "ttl_seconds": None, "if_revision": 3, "if_absent": False}
        self.assertEqual(expected, client.asked[0][2])
        self.assertEqual(2, run(client, "put", "a", "1", "--if-revision", "3", "--if-absent")[0].exit_code)

    def test_delete(self) -> None:
        """Exit code 1 where there was nothing to delete."""
        self.assertEqual(0, run(DoubleClient(delete=DeleteResult(1, 8)), "del", "a", "b")[0].exit_code)
        self.assertEqual(1, run(DoubleClient(delete=DeleteResult(0, 8)), "del", "a", "b")[0].exit_code)
        client = DoubleClient(delete_prefix=DeleteResult(5, 8))
        result, out = run(client, "del", "--prefix", "a/", is_json=True)
        self.assertEqual((0, {"deleted": 5, "revision": 8}, (b"a/",)), (result.exit_code, json.loads(out), client.asked[0][1]))

    def test_delete_of_everything_is_confirmed(self) -> None:
        """`--prefix "$UNSET"` must not empty the store."""
        client = DoubleClient(delete_prefix=DeleteResult(5, 8))
        result, _ = run(client, "del", "--prefix", "")
        self.assertEqual((5, []), (result.exit_code, client.asked))
        self.assertIn("--yes", result.stderr)
        self.assertEqual(0, run(client, "del", "--prefix", "", "--yes")[0].exit_code)
        self.assertEqual([("delete_prefix", (b"",), {"all_keys": True})], client.asked)

    def test_delete_of_what(self) -> None:
        """Nothing is deleted by a command line that can be read in two ways."""
        for words in ((), ("a", "--prefix", "b"), ("a", "b", "--if-revision", "3")):
            self.assertEqual(2, run(DoubleClient(), "del", *words)[0].exit_code, words)


class ListAndWatchTests(TestCase):
    def test_ls(self) -> None:
        """Tabs in a pipe, a table on a terminal, objects for scripts."""
        client = DoubleClient(items=[PAIR, BINARY])
        self.assertEqual("a\t1\n\\xff\t\\x1b[31m\\x00\n", run(client, "ls")[1])
        self.assertIn("REVISION", run(client, "ls", is_terminal=True)[1])
        self.assertEqual(
            ["a"], [json.loads(line)["key"] for line in run(client, "ls", "--limit", "1", is_json=True)[1].splitlines()]
        )
        self.assertEqual("a\n\\xff\n", run(client, "ls", "-k")[1])

    def test_watch(self) -> None:
        """Each event on a line, with its revision, so that a script can go on from there."""
        changes = [
            Change(7, (Event("put", b"a", 7, PAIR, None), Event("delete", b"b", 7, None, PAIR))),
            Change(8, (Event("put", b"a", 8, PAIR, PAIR),)),
        ]
        client = DoubleClient(watch=changes)
        told = run(client, "watch", "--prefix", "", "--since", "6", "--previous")[1]
        self.assertEqual("7 put a 1\n7 delete b   (was 1)\n8 put a 1   (was 1)\n", told)
        self.assertEqual({"prefix": b"", "since": 6, "previous": True}, client.asked[0][2])
        self.assertEqual(2, len(run(client, "watch", "a", "--count", "1", is_json=True)[1].splitlines()))
        self.assertEqual(2, run(client, "watch")[0].exit_code)


class ExitCodeTests(TestCase):
    def test_each_error_has_its_code(self) -> None:
        """What a script does next depends on it: try again, look first, or give up."""
        for error, code in (
            (ConditionFailed("x"), 1),
            (LockTimeout("x"), 1),
            (OutcomeUnknown("x"), 4),
            (LeaseNotFound("x"), 5),
            (LimitReached("x"), 5),
            (LockLost("x"), 6),
        ):
            result, _ = run(DoubleClient(put=error), "put", "a", "1")
            self.assertEqual((code, "hraft: x\n"), (result.exit_code, result.stderr), error)

    def test_errors_with_advice(self) -> None:
        """If the command line is the likely reason, the message names the options."""
        for error, code, option in (
            (Unavailable("no response"), 3, "--endpoints"),
            (Unavailable("the certificate was issued by an unknown authority"), 3, "--cacert"),
            (BadResponse("not hraft"), 5, "--endpoints"),
            (LoginNeeded("send an Authorization header"), 7, "--user"),
        ):
            result, _ = run(DoubleClient(put=error), "put", "a", "1")
            self.assertEqual((code, True), (result.exit_code, option in result.stderr), error)

    def test_errors_for_scripts(self) -> None:
        """In JSON too, on stderr, with what helps to go on."""
        error = Compacted("gone", "compacted", 410, {"oldest_revision": 40})
        result, _ = run(DoubleClient(get=error), "get", "a", is_json=True)
        told = json.loads(result.stderr)
        self.assertEqual(("compacted", 40), (told["error"], told["oldest_revision"]))

    def test_a_transaction_that_is_no_json(self) -> None:
        """The error comes before any request."""
        result, _ = run(DoubleClient(), "txn", stdin=b"{")
        self.assertEqual(2, result.exit_code)
        self.assertIn("the transaction is not valid JSON", result.stderr)
        result, _ = run(DoubleClient(), "txn", stdin=b'{"compare":[{"key":"a"}],"compare":[]}')
        self.assertEqual(2, result.exit_code)
        self.assertIn("'compare' occurs twice in one object", result.stderr)

    def test_a_transaction_from_an_editor(self) -> None:
        """Some editors add a byte order mark, and PowerShell writes UTF-16."""
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            client = DoubleClient(_write=SimpleNamespace(body=b'{"succeeded":true}'))
            result, _ = run(client, "txn", stdin='{"then":[{"put":{"key":"é","value":"1"}}]}'.encode(encoding))
            self.assertEqual((0, ""), (result.exit_code, result.stderr))
            [(_, (request,), _)] = client.asked
            self.assertEqual('{"then":[{"put":{"key":"é","value":"1"}}]}', request.body.decode())


#: What a leader alone says: how far each is, itself among them.
OWN = ClusterView("c", 4, "n0", (Member("n0", "a:1", "a:2", True, True, 9, 0, 0.0),))


class Seen(DoubleClient):
    """Nodes with a view each. Other nodes do not respond. None stands for the node that the client chooses."""

    def __init__(self, views: dict[str | None, ClusterView]) -> None:
        super().__init__(status={"me": {"id": "n0"}})
        self.views = views

    async def cluster(self, endpoint: str | None = None) -> ClusterView:
        if endpoint not in self.views:
            raise Unavailable(f"{endpoint} does not answer")
        return self.views[endpoint]


class ClusterTests(TestCase):
    VIEW = ClusterView(
        "c",
        4,
        "n0",
        (
            Member("n0", "a:1", "a:2", True, True),
            Member("n1", "b:1", None, True, False, 7, 2, 0.05),
            Member("n2", "c:1", "c:2", False, False),
        ),
    )

    def test_members(self) -> None:
        """Who leads, who votes, and who lags."""
        _, out = run(DoubleClient(cluster=self.VIEW), "members")
        self.assertEqual(["n0\tleader\ta:1\ta:2\t-\t-", "n1\tvoter\tb:1\t-\t2\t0.1 s"], out.splitlines()[:2])
        self.assertIn("n2\tlearner", out)

    def test_members_as_the_leader_sees_them(self) -> None:
        """A follower does not have the progress of members, and any node may be named."""
        result, out = run(Seen({None: self.VIEW, "http://a:2": OWN}), "members")
        self.assertEqual((0, "n0\tleader\ta:1\ta:2\t0\t0.0 s\n"), (result.exit_code, out))

    def test_members_where_one_that_was_removed_is_asked_first(self) -> None:
        """It remembers who was a member, and not where: the others that were named know."""
        past = ClusterView("c", 4, "n0", (Member("n0", "a:1", None, True, True), Member("n1", "b:1", "b:2", True, False)))
        for command in ("members", "status"):
            client = Seen({None: past, "http://a:1": past, "http://b:2": self.VIEW, "http://a:2": OWN})
            _, out = run(client, command)
            self.assertEqual(["n0"], [line.split()[0] for line in out.splitlines()], command)

    def test_members_while_the_leader_is_silent(self) -> None:
        """What the others say of who belongs is still of use."""
        result, out = run(Seen({None: self.VIEW}), "members")
        self.assertEqual((0, 3), (result.exit_code, len(out.splitlines())))

    def test_changing_members(self) -> None:
        """What was asked, in words or JSON; a node that is still catching up is asked for again until the time is over."""
        client = DoubleClient(add_member="learner", remove_member=None, promote_member=None, transfer_leadership="n1")
        self.assertEqual("n3 is a learner\n", run(client, "members", "add", "n3", "d:1", "--learner")[1])
        self.assertEqual(("add_member", ("n3", "d:1"), {"learner": True}), client.asked[-1])
        self.assertEqual("n3 is now a voter\n", run(client, "members", "promote", "n3")[1])
        self.assertEqual({"id": "n3", "removed": True}, json.loads(run(client, "members", "remove", "n3", is_json=True)[1]))
        self.assertEqual({"leader": "n1"}, json.loads(run(client, "transfer", is_json=True)[1]))
        self.assertEqual(("transfer_leadership", (None,), {}), client.asked[-1])
        refused = DoubleClient(remove_member=Refused("it would cost the quorum", "change_refused", 409))
        self.assertEqual(5, run(refused, "members", "remove", "n1")[0].exit_code)

    def test_no_leader(self) -> None:
        """A script that waits for a cluster can ask for that."""
        view = ClusterView("c", 4, None, self.VIEW.members[1:])
        self.assertEqual(3, run(DoubleClient(cluster=view), "members")[0].exit_code)

    def test_status_of_nodes_that_do_not_answer(self) -> None:
        """Each has its line, and the exit code says that something is wrong."""
        client = DoubleClient(cluster=self.VIEW, status=Unavailable("no answer"))
        result, out = run(client, "status", is_json=True)
        told = {node["id"]: node["error"] for line in out.splitlines() for node in [json.loads(line)]}
        self.assertEqual({"n0", "n1", "n2"}, set(told))
        self.assertEqual(("no answer", "its HTTP address is unknown"), (told["n0"], told["n1"]))
        self.assertEqual(3, result.exit_code)

    def test_status_for_people(self) -> None:
        """The table stays narrow although a node is down, and the reason is below it."""
        client = DoubleClient(cluster=self.VIEW, status=Unavailable("http://a:2: no response within 3 s"))
        result, out = run(client, "status", is_terminal=True)
        lines = click.unstyle(out).splitlines()
        self.assertEqual(["n0", "unreachable"], lines[1].split()[:2])
        self.assertLessEqual(max(map(len, lines)), 80)
        self.assertIn("hraft: n0 is unreachable: http://a:2: no response within 3 s\n", result.stderr)
        self.assertIn("no node responds", result.stderr)
        self.assertIn("0 of 3 members online, no quorum", lines)

    def test_status_in_a_narrow_terminal(self) -> None:
        """Ids and roles are complete. Columns that do not fit are omitted instead of cutting all of them."""
        names = ("term", "commit_index", "applied_index", "snapshot_index", "revision", "keys_count", "age_ms")
        status = {"me": {"id": "n0"}, "role": "leader", "leader": {"id": "n0"}, "version": "1", **dict.fromkeys(names, 7)}
        client = DoubleClient(cluster=OWN, status={**status, "feature_level": 2})
        summary = "1 of 1 member online, tolerates no failure; feature level 2"
        for columns, heading in (("30", "ID  ROLE    TERM  LAG  KEYS"), ("5", "ID  ROLE    TERM")):
            with patch.dict(os.environ, COLUMNS=columns):
                lines = run(client, "status", is_terminal=True)[1].splitlines()
            self.assertEqual([heading, summary], [click.unstyle(lines[0]), lines[2]])

    def test_status_without_a_login(self) -> None:
        """The node answers: it is not down, and exit code 7 says what to mend."""
        client = DoubleClient(cluster=LoginNeeded("authentication required", "unauthorized", 401))
        self.assertEqual(7, run(client, "status")[0].exit_code)

    def test_status_of_one_that_was_removed(self) -> None:
        """It still calls itself a follower."""
        names = ("term", "commit_index", "applied_index", "snapshot_index", "revision", "keys_count", "age_ms", "removed_index")
        told = {"me": {"id": "n0"}, "role": "follower", "leader": {"id": "n0"}, "version": "1", **dict.fromkeys(names, 7)}
        _, out = run(DoubleClient(cluster=self.VIEW, status=told), "status", is_json=True)
        self.assertEqual("removed", json.loads(out.splitlines()[0])["role"])

    def test_bench_can_delete_its_keys(self) -> None:
        """One request deletes all of them at the end."""
        [option] = [param for param in bench.params if param.name == "keys_count"]
        self.assertEqual(DELETE_KEYS_COUNT, option.type.max)  # type: ignore[attr-defined]

    def test_bench_sends_credentials(self) -> None:
        """Or it measures how fast it is turned away."""
        for reads in (True, False):
            asked = requests(reads, 1, 1, Credentials.of_token("token-1"))()
            self.assertIn(b"\r\nAuthorization: Bearer token-1\r\n", asked.partition(b"\r\n\r\n")[0] + b"\r\n")
            self.assertNotIn(b"Authorization", requests(reads, 1, 1)())

    def test_status_reports_backups(self) -> None:
        """A script that watches a cluster must see that its backups fail; None from a node that makes none."""
        names = ("term", "commit_index", "applied_index", "snapshot_index", "revision", "keys_count", "age_ms")
        told = {"me": {"id": "n0"}, "role": "leader", "leader": {"id": "n0"}, "version": "1", **dict.fromkeys(names, 1)}
        backups = {"failure": "the disk is full"}
        for expected, status in ((backups, {**told, "backups": backups}), (None, told)):
            _, out = run(DoubleClient(cluster=self.VIEW, status=status), "status", is_json=True)
            self.assertEqual(expected, json.loads(out.splitlines()[0])["backups"])

    def test_status_reports_alarms(self) -> None:
        """Each alarm once, with its solution, and the lag and free space of each node."""
        names = ("term", "commit_index", "applied_index", "snapshot_index", "revision", "keys_count", "age_ms")
        alarm = {"kind": "disk_full", "members": ["n0"], "detail": "3 MiB left", "advice": "make room"}
        told = {"me": {"id": "n0"}, "role": "leader", "leader": {"id": "n0"}, "version": "1", **dict.fromkeys(names, 7)}
        status = {**told, "commit_index": 9, "alarms": [alarm], "disk": {"free_bytes": 3 * 1024 * 1024}}
        result, out = run(DoubleClient(cluster=self.VIEW, status=status), "status")
        self.assertEqual(1, result.stderr.count("ALARM disk_full: 3 MiB left; make room"))
        self.assertEqual("n0 leader 7 n0 9 7 2 7 7 7 ms 3 MiB 1", out.splitlines()[0].replace("\t", " "))
        document = json.loads(run(DoubleClient(cluster=self.VIEW, status=status), "status", is_json=True)[1].splitlines()[0])
        self.assertEqual(([alarm], 2), (document["alarms"], document["lag"]))


class WordTests(TestCase):
    def test_bytes_for_people(self) -> None:
        """Readable, on one line, harmless."""
        self.assertEqual("a\\nb\\u2028é\\xff", shown("a\nb\u2028é".encode() + b"\xff"))
        self.assertEqual(60, len(shortened(b"x" * 1000)))
        self.assertEqual({"k": "é"}, field("k", "é".encode()))
        self.assertEqual({"k_base64": "/w=="}, field("k", b"\xff"))

    def test_completion(self) -> None:
        """For each shell that click knows."""
        for shell in ("bash", "zsh", "fish"):
            result, out = run(DoubleClient(), "completion", shell)
            self.assertEqual(0, result.exit_code)
            self.assertIn("_HRAFT_COMPLETE", out)

    def test_help_of_every_command(self) -> None:
        """Each says what it does, and exit codes are explained."""
        from hraft.cli import main

        self.assertIn("Outcome unknown", run(DoubleClient(), "--help")[0].stdout)
        for name in main.commands:
            result, _ = run(DoubleClient(), name, "--help")
            self.assertEqual(0, result.exit_code)
            lines = result.stdout.splitlines()
            self.assertGreaterEqual(len(lines), 5, name)
            self.assertFalse([line for line in lines[1:] if line.endswith("...")], "click has cut off a sentence")


def test_nothing_that_is_printed_controls_a_terminal() -> None:
    """Ids, keys and texts of a cluster are untrusted; a pipe gets them unchanged."""
    for is_terminal in (True, False):
        out = Terminal() if is_terminal else io.StringIO()
        printing = Printing(False, out)
        printing.line("node\x1b[2J")
        printing.table(["ID"], [["node\x9b2J"]])
        printing.document({"id": "node\x9b2J"})
        printing.raw("node\x9b2J \u202e\n".encode())
        assert is_terminal == (
            "\x1b[2J" not in out.getvalue() and "\x9b" not in out.getvalue() and "\u202e" not in out.getvalue()
        )


def test_json_on_a_terminal_stays_json() -> None:
    """Users copy it from there."""
    out, document = Terminal(), {"key": "a\x7f\x9b31m\u202e\U000e0001\n é"}
    Printing(True, out).document(document)
    Printing(False, out).raw(f"{json.dumps(document, ensure_ascii=False)}\n".encode())
    assert [document] * 2 == [json.loads(line) for line in out.getvalue().splitlines()]
    assert out.getvalue().replace("\n", "").isprintable()


def test_errors_do_not_control_a_terminal() -> None:
    """They quote arguments, names of files, and what nodes have answered."""
    for words in (["lock", "a", "\x9b31m"], ["get", "--\x9b31m"], ["\x9b31m"], ["txn", "\x9b31m"], ["log", "cat", "\x9b31m"]):
        result, _ = run(DoubleClient(), *words)
        assert result.exit_code != 0
        assert "\\x9b31m" in result.stderr
        assert "\x9b" not in result.stderr


def test_a_long_key_does_not_widen_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own row is longer, and the key is complete, because users copy it. Values end at the edge of the terminal."""
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    out = Terminal()
    rows = [("a", "1", "v" * 60), ("k" * 1024, "2", "v"), ("l" * 39, "3", "v" * 60), ("b", "4", "v")]
    Printing(False, out).table(("KEY", "REVISION", "VALUE"), rows, is_last_cut=True)
    _, first, long, other, last = out.getvalue().splitlines()
    assert (80, 80, 52) == (len(first), len(other), len(last))
    assert f"{'k' * 1024}  2         v" == long
