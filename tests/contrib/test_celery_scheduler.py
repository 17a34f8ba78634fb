"""The scheduler for Celery beat, with a real node and a faked clock. Celery's default scheduler is the model."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from importlib.util import find_spec

import pytest

from hraft import BlockingClient, OutcomeUnknown
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import require

require("celery", find_spec("celery"), 'pip install -e ".[celery]"')

from celery import Celery  # noqa: E402
from celery.beat import PersistentScheduler, ScheduleEntry  # noqa: E402
from celery.exceptions import ImproperlyConfigured, OperationalError  # noqa: E402
from celery.schedules import crontab  # noqa: E402

from hraft.contrib.celery import Scheduler  # noqa: E402

pytestmark = [pytest.mark.edge, pytest.mark.usefixtures("may_block")]

MINUTELY = {"report": {"task": "report", "schedule": 60}}


class World:
    """A clock, and the tasks that all beats have sent."""

    def __init__(self, now="2027-01-01T00:00:00"):
        self.now = datetime.fromisoformat(now).replace(tzinfo=UTC)
        self.sent = []
        self.beats = []

    def app(self, schedule=MINUTELY, name="shop", **settings):
        world = self

        class App(Celery):
            def now(self):
                return world.now.astimezone(self.timezone)

            def send_task(self, task, *_, **__):
                world.sent.append((task, world.now))
                return self.AsyncResult(task)

        # The entries that the default scheduler reads from its file use the clock of the application that was created last.
        app = App(name, broker="memory://")
        app.conf.update({"beat_schedule": schedule, "hraft_beat_ttl_seconds": PATIENCE_SECONDS, **settings})
        return app

    def beat(self, *arguments, **settings):
        self.beats.append(Scheduler(self.app(*arguments, **settings)))
        return self.beats[-1]

    def elected_beat(self, *arguments, **settings):
        return elect(self.beat(*arguments, **settings))

    def pass_time(self, **duration):
        self.now += timedelta(**duration)

    def run(self, beat, **duration):
        """Tick and sleep, as `celery beat` does."""
        end = self.now + timedelta(**duration)
        while self.now < end:
            self.now = min(end, self.now + timedelta(seconds=max(beat.tick() or 0, 0.001)))

    def tasks(self):
        return [task for task, _ in self.sent]


def elect(beat):
    wait_until(lambda: beat.tick() is None or beat._is_sending, "the beat is elected")
    return beat


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr("hraft.contrib.celery._WAIT_SECONDS", 0.02)


@pytest.fixture
def client(hraft_node):
    with BlockingClient() as made:
        yield made


@pytest.fixture
def world(client):
    made = World()
    yield made
    for beat in made.beats:
        beat.close()


def schedule_of(**schedules):
    return {name: {"task": name, "schedule": each} for name, each in schedules.items()}


def first_schedule():
    night = {"night": crontab(30, 2), "early": crontab(30, 1), "noon": crontab(0, 12), "sunday": crontab(0, 3, "sun")}
    return schedule_of(interval=timedelta(minutes=97), daily=timedelta(days=1), hourly=crontab(15), **night)


def second_schedule():
    changed = {**first_schedule(), **schedule_of(interval=timedelta(minutes=41), noon=crontab(0, 9), new=timedelta(hours=5))}
    changed["begun"] = {"task": "begun", "schedule": timedelta(days=9), "last_run_at": datetime(2020, 1, 1, tzinfo=UTC)}
    del changed["daily"]
    return changed


@pytest.mark.parametrize(
    ("zone", "begin"),
    [
        ("Europe/Berlin", "2027-03-26T20:00:07"),
        ("Europe/Berlin", "2027-10-29T20:00:07"),
        ("America/New_York", "2027-03-13T01:00:07"),
        ("America/New_York", "2027-11-06T01:00:07"),
    ],
)
@pytest.mark.parametrize("first_hours", [9, 29.2], ids=lambda hours: f"replaced after {hours} h")
def test_the_same_tasks_are_sent_at_the_same_times_as_by_the_default_scheduler(client, tmp_path, zone, begin, first_hours):
    """Summer time begins or ends 29 or 30 hours after `begin`. Between its lives, each beat is down for some hours."""
    lives = [
        (first_schedule, zone, first_hours, 0.1),
        (first_schedule, zone, 14, 7),
        (second_schedule, zone, 13, 0),
        (first_schedule, zone, 26, 3),
        (first_schedule, "Asia/Kolkata", 8, 0),
    ]

    def story(start):
        world = World(begin)
        for schedule, life_zone, hours, down_hours in lives:
            beat = start(world.app(schedule(), timezone=life_zone, result_expires=None))
            world.run(beat, hours=hours)
            counts = {name: entry.total_run_count for name, entry in beat.schedule.items()}
            beat.close()
            world.pass_time(hours=down_hours)
        # Which of two tasks that are due together comes first is arbitrary, and the next tick is a millisecond later.
        return Counter((task, f"{at + timedelta(seconds=1):%d %H:%M}") for task, at in world.sent) + Counter(counts)

    expected = story(lambda app: PersistentScheduler(app, schedule_filename=str(tmp_path / "schedule")))
    assert expected.total() > 100
    assert expected == story(lambda app: elect(Scheduler(app)))


def test_old_results_are_cleaned_up_at_four(world):
    world.run(world.elected_beat({}), hours=5)
    assert [("celery.backend_cleanup", 4)] == [(task, at.hour) for task, at in world.sent]


def test_one_of_three_beats_sends_and_the_next_continues_from_its_last_run(world):
    first, *others = beats = [world.elected_beat(), world.beat(), world.beat()]
    world.pass_time(seconds=60)
    for beat in beats:
        beat.tick()
    first.close()
    world.pass_time(seconds=59)
    wait_until(lambda: [beat for beat in others if beat.tick() is None or beat._is_sending], "another beat is elected")
    assert ["report"] == world.tasks()
    world.pass_time(seconds=1)
    for beat in others:
        beat.tick()
    assert ["report"] * 2 == world.tasks()


def test_a_beat_that_was_replaced_without_noticing_sends_nothing(world, client):
    first = world.elected_beat()
    [lease] = client.leases()
    client.revoke(lease.lease)
    second = world.elected_beat()
    world.pass_time(seconds=60)
    first.tick()
    assert [] == world.sent
    second.tick()
    second.close()
    elect(first).tick()
    assert ["report"] == world.tasks()


@pytest.mark.parametrize(("is_stored", "tasks"), [(True, []), (False, ["report"])])
def test_after_a_lost_response_the_store_decides_whether_the_run_is_still_due(world, monkeypatch, is_stored, tasks):
    def lose_response(operations):
        if is_stored:
            txn(operations)
        raise OutcomeUnknown("no response")

    beat = world.elected_beat()
    txn = beat._election.txn
    world.pass_time(seconds=60)
    with monkeypatch.context() as patch:
        patch.setattr(beat._election, "txn", lose_response)
        beat.tick()
    assert [] == world.sent
    elect(beat).tick()
    assert tasks == world.tasks()


def test_an_interval_that_is_longer_than_the_life_of_each_beat_becomes_due(world):
    for _ in range(4):
        world.elected_beat().close()
        world.pass_time(seconds=20)
    assert ["report"] == world.tasks()


def test_the_first_interval_of_a_new_entry_begins_with_the_election(world):
    first, second = world.elected_beat({}), world.beat()
    world.pass_time(seconds=600)
    first.close()
    elect(second).tick()
    assert [] == world.sent


def test_a_beat_that_cannot_reach_the_broker_resigns_until_it_can(world, client, monkeypatch):
    def refuse(*_, **__):
        raise OperationalError("connection refused")

    beat = world.elected_beat()
    world.pass_time(seconds=60)
    with monkeypatch.context() as patch:
        patch.setattr(beat.app, "send_task", refuse)
        patch.setattr("kombu.Connection.ensure_connection", refuse)
        for _ in range(3):
            beat.tick()
            assert () == client.leases()
    world.pass_time(seconds=60)
    elect(beat)
    assert ["report"] == world.tasks()


def test_a_beat_that_cannot_reach_its_result_backend_leaves_the_next_runs_to_another(world, client, monkeypatch):
    def give_up(*_, **__):
        raise RuntimeError("Retry limit exceeded while trying to reconnect to the Celery result store backend")

    first = world.elected_beat()
    monkeypatch.setattr(first.app, "send_task", give_up)
    world.pass_time(seconds=60)
    first.tick()
    world.pass_time(seconds=60)
    world.elected_beat()
    assert ["report"] == world.tasks()


def test_a_beat_resigns_while_it_waits_for_a_silent_broker(world, client, monkeypatch):
    def hang(task, *_, **__):
        wait_until(lambda: not client.leases(), "the beat resigns")
        world.sent.append((task, world.now))
        return beat.app.AsyncResult(task)

    beat = world.elected_beat()
    monkeypatch.setattr(beat, "_ttl_seconds", 0.01)
    monkeypatch.setattr(beat.app, "send_task", hang)
    world.pass_time(seconds=60)
    beat.tick()
    assert ["report"] == world.tasks()


def test_a_last_run_in_the_future_gets_a_warning_with_its_key(world, caplog):
    world.elected_beat().close()
    world.pass_time(days=-30)
    world.elected_beat()
    assert "or delete the key 'celery/shop/runs/report'" in caplog.text


def test_a_beat_forgets_its_own_run_in_the_future_when_the_key_is_replaced(world, client):
    first = world.elected_beat()
    world.pass_time(days=30)
    first.tick()
    first._step_down()
    world.pass_time(days=-30)
    client.delete("celery/shop/runs/report")
    world.elected_beat().close()
    world.run(elect(first), seconds=61)
    assert ["report"] * 2 == world.tasks()


@pytest.mark.parametrize(
    ("stays_elected", "is_in_backup", "is_own_run"), [(True, True, True), (False, True, False), (False, False, True)]
)
def test_a_known_run_is_not_repeated_when_its_key_goes_back(world, client, monkeypatch, stays_elected, is_in_backup, is_own_run):
    monkeypatch.setattr("hraft.contrib.celery._RELOAD_INTERVAL_SECONDS", 0 if stays_elected else 3600)
    schedule = {"report": {"task": "report", "schedule": crontab(1, 0), "last_run_at": world.now}}
    beat = world.elected_beat(schedule)
    old = client.get("celery/shop/runs/report")
    world.run(beat, seconds=90)
    if not is_own_run:
        beat.close()
        beat = world.elected_beat(schedule)
    client.delete(old.key)
    if is_in_backup:
        client.put(old.key, old.value)
    if not stays_elected:
        beat._step_down()
    elect(beat).close()
    successor = world.elected_beat(schedule)
    assert ["report"] == world.tasks()
    world.pass_time(days=1)
    world.run(successor, seconds=1)
    assert 2 == world.tasks().count("report")


def test_the_schedule_can_have_entry_objects(world):
    entry = ScheduleEntry(task="report", schedule=60, app=world.app())
    world.run(world.elected_beat({"report": entry}), seconds=61)
    assert ["report"] == world.tasks()


def test_each_run_is_one_revision_and_a_waiting_beat_writes_nothing(world, client):
    first, second = world.elected_beat(), world.beat()
    second.tick()
    wait_until(lambda: client.count("celery/shop/beat/") == 2, "the second beat is a candidate")
    before = client.get_many("celery/").revision
    for _ in range(10):
        world.pass_time(seconds=60)
        first.tick()
        second.tick()
    assert 10 == len(world.sent) == client.get_many("celery/").revision - before


def test_applications_do_not_disturb_each_other(world):
    beats = [world.elected_beat(name=name) for name in ("shop/runs", "shop", "shop%2Fruns")]
    beats.append(world.elected_beat(hraft_beat_prefix="staging"))
    beats[0].close()
    world.pass_time(seconds=60)
    for beat in (*beats[1:], world.elected_beat(name="shop/runs")):
        beat.tick()
    assert ["report"] * 4 == world.tasks()


def test_a_waiting_beat_warns_if_the_elected_one_has_other_entries(world, caplog):
    world.elected_beat()
    world.beat(schedule_of(other=60)).tick()
    wait_until(lambda: "its schedule has other entries" in caplog.text, "the beat logs a warning")


def test_hundreds_of_entries_with_any_names_are_stored_and_removed(world, client):
    names = [*map(str, range(300)), "add(2, 2) / ü\n", "x" * 5000, "x" * 5001]
    world.elected_beat(schedule_of(**dict.fromkeys(names, 60)), result_expires=None).close()
    assert len(names) == client.count("celery/shop/runs/")
    world.elected_beat(result_expires=None)
    assert [b"celery/shop/runs/report"] == [pair.key for pair in client.items("celery/shop/runs/")]


def test_the_value_that_the_manual_shows_is_read(world, client):
    value = '{"last_run_at":"2027-03-28T03:00:00.001+02:00","total_run_count":7,"timezone":"Europe/Berlin","enable_utc":true}'
    client.put("celery/shop/runs/report", value)
    entry = world.elected_beat(timezone="Europe/Berlin").schedule["report"]
    assert (datetime(2027, 3, 28, 1, 0, 0, 1000, UTC), 7) == (entry.last_run_at, entry.total_run_count)


@pytest.mark.parametrize("value", [b"", b"\xff", b"{}", b'{"last_run_at":"yesterday"}'])
def test_an_entry_with_a_wrong_value_begins_anew(world, client, caplog, value):
    client.put("celery/shop/runs/report", value)
    world.run(world.elected_beat(), seconds=61)
    assert ["report"] == world.tasks()
    assert "'report' restarts its schedule" in caplog.text


def test_a_signal_in_a_tick_leaves_the_closing_to_the_end_of_the_service(world, client, monkeypatch):
    def handle_signal(*_, **__):
        beat.close()
        raise SystemExit

    beat = world.elected_beat()
    monkeypatch.setattr(beat.app, "send_task", handle_signal)
    world.pass_time(seconds=60)
    with pytest.raises(SystemExit):
        beat.tick()
    assert 1 == len(client.leases())
    beat.close()
    assert () == client.leases()


def test_settings_are_found_in_a_namespace_as_django_has_it():
    app = Celery("shop", set_as_current=False)
    app.config_from_object({"CELERY_HRAFT_BEAT_PREFIX": "staging/"}, namespace="CELERY")
    assert "    . hraft -> staging/" == Scheduler(app, lazy=True).info


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"name": None}, 'write Celery\\("shop"\\), or set hraft_beat_prefix'),
        ({"hraft_beat_prefix": ""}, "hraft_beat_prefix must be a string of 1 to 220 bytes"),
        ({"hraft_beat_ttl_seconds": "soon"}, "hraft_beat_ttl_seconds must be a number from 1 to 3600, and not 'soon'"),
        ({"hraft_beat_ttl_seconds": 0}, "hraft_beat_ttl_seconds must be"),
    ],
)
def test_a_wrong_setting_is_explained(settings, words):
    with pytest.raises(ImproperlyConfigured, match=words):
        World().beat(**settings)


class OwnScheduler(PersistentScheduler):
    """It may have its entries anywhere."""


@pytest.mark.parametrize(
    ("namespace", "settings", "words"),
    [
        (None, {}, None),
        (None, {"beat_scheduler": "hraft.contrib.celery.Scheduler", "hraft_beat_prefix": "a"}, None),
        (None, {"beat_scheduler": "celery.beat:Scheduler"}, None),
        (None, {"beat_scheduler": Scheduler}, None),
        (None, {"beat_scheduler": OwnScheduler}, "OwnScheduler"),
        (None, {"beat_scheduler": "django"}, "beat_scheduler is 'django'"),
        (None, {"CELERYBEAT_SCHEDULER": "redbeat.RedBeatScheduler"}, "RedBeatScheduler"),
        ("CELERY", {"CELERY_BEAT_SCHEDULER": "missing:Scheduler"}, "hraft lock NAME --"),
        ("CELERY", {"CELERY_REDBEAT_REDIS_URL": "redis://:s3cret@localhost"}, "'CELERY_REDBEAT_REDIS_URL'"),
        ("CELERY", {"CELERY_HRAFT_BEAT_PREFIX": "a", "CELERY_HRAFT_BEAT_TTL_SECONDS": 5}, None),
        (None, {"CELERY_TIMEZONE": "UTC", "hraft_beat_prefix": "a"}, None),
        (None, {"hraft_beat_ttl": 5}, "has no effect"),
        (None, {"USE_HRAFT_BEAT": True}, "has no effect"),
    ],
)
def test_settings_that_beat_does_not_follow_get_a_warning(caplog, namespace, settings, words):
    app = Celery("shop", set_as_current=False)
    app.config_from_object(type("Settings", (), settings), namespace=namespace)
    app.conf.beat_schedule.update(MINUTELY)
    Scheduler(app).close()
    assert ([True] if words else []) == [str(words) in message for message in caplog.messages]
    assert "s3cret" not in caplog.text


@pytest.mark.parametrize(
    ("namespace", "settings", "words"),
    [
        ("CELERY", {"HRAFT_BEAT_TTL_SECONDS": 5}, "'HRAFT_BEAT_TTL_SECONDS' has no effect"),
        (None, {"CELERY_TIMEZONE": "UTC", "HRAFT_BEAT_PREFIX": "a"}, "'HRAFT_BEAT_PREFIX' has no effect"),
        (None, {"CELERY_HRAFT_BEAT_PREFIX": "a"}, "has no effect"),
    ],
)
def test_a_misspelt_setting_of_the_scheduler_is_refused(namespace, settings, words):
    app = Celery("shop", set_as_current=False)
    app.config_from_object(type("Settings", (), settings), namespace=namespace)
    with pytest.raises(ImproperlyConfigured, match=words):
        Scheduler(app)


def test_an_empty_schedule_gets_a_warning(caplog):
    World().beat({}).close()
    assert "the schedule is empty" in caplog.text
