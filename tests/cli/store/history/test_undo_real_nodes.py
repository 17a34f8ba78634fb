"""A user prunes the wrong prefix. The commands of docs/use/history.md find out who did it, and bring the keys back."""

import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import msgspec
import pytest

from hraft import BlockingClient, Credentials, Increment
from hraft.checkpoints import checkpoint_position
from hraft.contrib.celery import _LastRun
from tests.support.paths import ROOT
from tests.support.processes import PATIENT, ProcessCluster
from tests.support.requirements import needs_program

pytestmark = pytest.mark.long

PASSWORD = "correct horse"
SETTINGS = {
    b"web/settings/size": b"20",
    b"web/settings/db/host": b"db.example",
    b"web/settings/logo": b"\x89PNG\xff",
    "web/settings/gruß wort".encode(): b"",
}


def steps() -> list[str]:
    page = (ROOT / "docs" / "use/history.md").read_text("utf-8")
    return re.findall(r"^    (hraft .*)", page, re.MULTILINE)


@needs_program("bash")
def test_a_wrong_prune_is_traced_and_undone_after_it_has_left_the_history(cluster: ProcessCluster) -> None:
    with ThreadPoolExecutor(1) as pool:  # The reactor runs in the thread of the tests.
        pool.submit(story, cluster).result()


def story(cluster: ProcessCluster) -> None:
    folder, environment = cluster.folder, {**cluster.environment, "HRAFT_USER": "ada", "HRAFT_PASSWORD": PASSWORD}

    def shell(line: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        script = f'set -e; umask 077; hraft() {{ "{sys.executable}" -m hraft "$@"; }}\n{line}'
        done = subprocess.run(["bash", "-c", script], cwd=folder, env=environment, capture_output=True, text=True, timeout=120)
        assert code == done.returncode, done.stderr
        return done

    shell(f"for name in ada ann; do echo '{PASSWORD}' | hraft users add users $name --role admin; done")
    node = cluster.node(*PATIENT, "--auth", f"file:{folder}/users").start().wait_until_started()
    url = environment["HRAFT_ENDPOINTS"] = f"http://{node.http_address}"
    credentials = Credentials.of_password("ada", PASSWORD)
    search, one_key, enable, from_backup, *put_back = steps()

    with BlockingClient(url, credentials=credentials, deadline_seconds=120) as client:

        def bills_are_sent(period: str) -> bool:
            with client.once("web/settings/bills", period, ttl_seconds=600) as is_mine:
                return bool(is_mine)

        green = client.put("web/settings/colour", b"green\n\xff")
        client.put("web/settings/colour", "oops")
        shell(one_key.replace("4712", str(green.revision + 1)))
        assert b"green\n\xff" == client.get("web/settings/colour").value
        client.delete("web/settings/colour")
        shell(enable)

        for key, value in SETTINGS.items():
            client.put(key, value)
        assert bills_are_sent("2027-03")
        client.increment("web/settings/hits/0", ttl_seconds=3600)
        client.increment("orders")
        with client.lock("web/settings/deploy", ttl_seconds=600):
            shell("hraft backup today.jsonl")
        assert bills_are_sent("2027-04")

        lock = client.lock("web/settings/deploy", ttl_seconds=600)
        with lock:
            mistake = """echo '{"size": 5, "queue": "mail"}' | hraft --user ann import - --prefix web/settings/ --prune"""
            hint = shell(mistake).stderr.splitlines()[-1]
            for _ in range(600):  # Each hit is an event of the history. Single requests would take a minute.
                client.txn(then=[Increment(f"web/settings/hits/{visitor}", ttl_seconds=3600) for visitor in range(100)])
            client.increment("orders")

            revision, time, user, *_ = shell(search).stdout.split("\t")
            assert "ann" == user
            assert datetime.strptime(time, "%Y-%m-%dT%H:%M:%SZ")
            refusal = shell(f"hraft export --prefix web/settings/ --revision {int(revision) - 1}", code=5).stderr
            assert "compacted" in refusal
            assert 1 == refusal.count("--from-backup")
            for commands in ([hint], [mistake, from_backup, *put_back]):
                shell("\n".join(commands))
                lasting = {pair.key: pair.value for pair in client.items("web/settings/") if pair.lease is None}
                assert {**SETTINGS, b"web/settings/bills/once": b"2027-04"} == lasting
            assert lock.put("deployed", "yes").succeeded
        assert 0 == client.count("web/settings/deploy")
        assert 602 == client.increment("web/settings/hits/0")
        assert 3 == client.increment("orders")
        assert not bills_are_sent("2027-04")


def test_what_beat_stores_is_a_mark() -> None:
    run = _LastRun(datetime(2027, 3, 1, tzinfo=UTC), 1, None, True)
    assert checkpoint_position(b"celery/shop/runs/mail", msgspec.json.encode(run)) is not None
