"""The manual's recipes for Django's tests, beside a node that plays the developer's real cluster."""

import os
import re
import subprocess
import sys

import pytest

from hraft import BlockingClient
from tests.support.client_examples import DOCS, example

pytestmark = pytest.mark.integration

SETTINGS = """
SECRET_KEY = "only for tests"
ROOT_URLCONF = "mysite.urls"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
"""
URLS = """
from django.http import HttpResponse
from django.urls import path
from hraft import BlockingClient

store = BlockingClient()

def switch_off(request):
    store.put("web/flags/checkout", "off")
    return HttpResponse()

urlpatterns = [path("off", switch_off)]
"""
TESTS = """
import unittest
from django.test import TestCase
from mysite.urls import store

class SwitchTests(TestCase):
    @classmethod
    def setUpTestData(cls):
        store.put("web/from the class", "1")

    def test_off(self):
        self.client.post("/off")
        self.assertEqual("off", store.get("web/flags/checkout").text)

class PlainTests(unittest.TestCase):
    def test_left_behind(self):
        store.put("web/left behind", "1")
"""
EMPTY_STORE_TESTS = """
class EmptyStoreTests(TestCase):
    def setUp(self):
        store.increment("web/tests")

    def test_first(self):
        self.assertEqual({"web/tests": "1"}, {pair.key.decode(): pair.text for pair in store.items("")})

    test_second = test_first
"""


@pytest.fixture
def project(tmp_path):
    folder = tmp_path / "project"
    (folder / "mysite").mkdir(parents=True)
    (folder / "mysite" / "__init__.py").touch()
    (folder / "mysite" / "settings.py").write_text(SETTINGS)
    (folder / "mysite" / "urls.py").write_text(URLS)
    (folder / "mysite" / "tests.py").write_text(TESTS)
    return folder


@pytest.fixture
def real(hraft_node, may_block):
    with BlockingClient(hraft_node.url) as client:
        client.put("web/flags/checkout", "on")
        yield client


def run(project, *words):
    """Run a module with the endpoints of the real node in its environment, and return its output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    done = subprocess.run([sys.executable, "-m", *words], cwd=project, env=environment, capture_output=True, text=True)
    assert 0 == done.returncode, done.stdout + done.stderr
    return done.stdout


def test_the_recipe_for_pytest_leaves_the_real_node_unchanged(project, real):
    page = (DOCS / "use/testing.md").read_text("utf-8")
    [options] = [each for each in re.findall(r"```toml\n(.*?)```", page, re.DOTALL) if "DJANGO_SETTINGS_MODULE" in each]
    (project / "pyproject.toml").write_text(options)
    (project / "conftest.py").write_text(example("use/testing.md", "autouse=True"))
    (project / "mysite" / "tests.py").write_text(TESTS + EMPTY_STORE_TESTS)
    before = list(real.items(""))
    assert "4 passed" in run(project, "pytest", "-p", "no:schemathesis", "-p", "no:twisted")
    assert before == list(real.items(""))


@pytest.mark.not_in_production(reason="the client refuses to write from a test to a host name")
def test_the_runner_of_django_uses_the_node_of_the_environment_as_the_manual_warns(project, real):
    run(project, "django", "test", "--settings", "mysite.settings")
    assert "off" == real.get("web/flags/checkout").text
