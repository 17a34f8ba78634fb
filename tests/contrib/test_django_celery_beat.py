"""The recipe of docs/integrate/libraries.md for the real django-celery-beat."""

import re
import sys
from collections import Counter

import pytest

from tests.support.client_examples import DOCS, example
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import Program
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, needs_library("django_celery_beat")]

RECIPE = example("integrate/libraries.md", "DatabaseScheduler")
SETTINGS = """
INSTALLED_APPS = ["django_celery_beat"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite"}}
TIME_ZONE = "UTC"
CELERY_BROKER_URL = "memory://"
CELERY_BEAT_SCHEDULE = {"in_settings": {"task": "in_settings", "schedule": 1}}
CELERY_HRAFT_BEAT_PREFIX = "staging/"
"""
APPLICATION = """
import os

from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
"""
#: There are two daily tasks, because Celery always saves the first run of a beat.
ADMIN = """
from datetime import datetime, timezone

import django
import shop
from django.core.management import call_command

django.setup()
call_command("migrate")

from django_celery_beat.models import IntervalSchedule, PeriodicTask

for name, period in {"bills": "days", "report": "days", "in_database": "seconds"}.items():
    interval, _ = IntervalSchedule.objects.get_or_create(every=1, period=period)
    PeriodicTask.objects.create(name=name, task=name, interval=interval, last_run_at=datetime(2020, 1, 1, tzinfo=timezone.utc))
"""


def create_project(cluster, settings):
    cluster.start(1)
    for name, source in {"settings": SETTINGS + settings, "shop": APPLICATION, "admin": ADMIN}.items():
        (cluster.folder / f"{name}.py").write_text(source)


def sent_by(beat):
    return Counter(re.findall(r"Sending due task (\w+)", beat.log()))


def wait_for_both_kinds(beat):
    wanted = sent_by(beat) + Counter(in_database=2, in_settings=2)
    wait_until(lambda: sent_by(beat) >= wanted, "the beat sends the entries of the database and of the settings")


def test_another_machine_takes_over_and_repeats_no_daily_task(cluster):
    create_project(cluster, RECIPE)
    with Program(cluster, "admin", "admin") as admin:
        assert 0 == admin.process.wait(PATIENCE_SECONDS), admin.log()
    [(lock, beat)] = re.findall(r"    (hraft lock .* --) (celery .*)", (DOCS / "integrate/libraries.md").read_text("utf-8"))
    command = (*lock.replace("--ttl 15", "--ttl 8").split(), sys.executable, "-m", *beat.split(), "--loglevel", "INFO")
    with Program(cluster, "first", *command) as first:
        wait_for_both_kinds(first)
        with Program(cluster, "second", *command) as second:
            wait_until(
                lambda: cluster.nodes[0].ask("GET", "/v1/kv?prefix=web/locks/beat/").json()["count"] == 2, "the second waits"
            )
            wait_for_both_kinds(first)
            assert {} == sent_by(second)
            first.kill()
            before = sent_by(first)
            wait_for_both_kinds(second)
    assert before["in_database"] + 1 >= sent_by(first)["in_database"]
    sent = sent_by(first) + sent_by(second)
    assert (1, 1) == (sent["bills"], sent["report"])
    assert "Traceback" not in first.log() + second.log()


@pytest.mark.parametrize(("settings", "words"), [(RECIPE, "DatabaseScheduler"), ("", "INSTALLED_APPS")], ids=["set", "installed"])
def test_hrafts_scheduler_warns_that_it_does_not_read_the_database(cluster, settings, words):
    create_project(cluster, settings)
    with Program(cluster, "beat", "celery", "-A", "shop", "beat", "--scheduler", "hraft.contrib.celery:Scheduler") as beat:
        wait_until(lambda: cluster.nodes[0].ask("GET", "/v1/kv?prefix=staging/runs/").json()["count"], "the beat is elected")
    assert 1 == len(re.findall(f"WARNING.*{words}.*hraft lock", beat.log()))
    assert "has no effect" not in beat.log()
