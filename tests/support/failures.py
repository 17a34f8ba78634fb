"""A pytest plugin that makes a failure readable from the end of the output alone.

The report of a failed test gets the logs of its nodes and programs. If HRAFT_FAILURES_FILE is set, the ends of these logs and the
exception are also appended to that file, which `.ci/run` prints last.
"""

import os

import pytest

from tests.support.processes import OPEN_CLUSTERS

LOG_CHARACTERS_COUNT = 6000
SUMMARY_CHARACTERS_COUNT = 1500
#: Taken out of the environment, because some tests run a pytest that must fail.
FAILURES_FILE = os.environ.pop("HRAFT_FAILURES_FILE", None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if report.failed:
        for folder in {cluster.folder for cluster in OPEN_CLUSTERS}:
            for path in sorted(path for path in folder.glob("*.log") if path.is_file()):
                report.sections.append((f"log of {path.stem}", path.read_text("utf-8", "replace")[-LOG_CHARACTERS_COUNT:]))
    return report


def summary(report):
    logs = [f"--- {title}\n{text[-SUMMARY_CHARACTERS_COUNT:]}" for title, text in report.sections if title.startswith("log of")]
    crash = getattr(report.longrepr, "reprcrash", None)
    exception = str(crash)[:SUMMARY_CHARACTERS_COUNT] if crash else report.longreprtext[-SUMMARY_CHARACTERS_COUNT:]
    return "\n".join([f"\n=== {report.nodeid}", *logs, f"--- exception of {report.nodeid}", exception, ""])


def pytest_runtest_logreport(report):
    if report.failed and FAILURES_FILE:
        with open(FAILURES_FILE, "a", encoding="utf-8", errors="backslashreplace") as file:
            file.write(summary(report))


pytest_collectreport = pytest_runtest_logreport
