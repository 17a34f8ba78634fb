"""A browser, a node, and a tab that shows the node's keys."""

import pytest

from tests.support.browser import FAILED_REQUEST, DashboardTab, chromium


@pytest.fixture(scope="module")
def running_browser():
    with chromium() as started:
        yield started


@pytest.fixture
def browser(running_browser):
    yield running_browser
    for context in running_browser.contexts:
        context.close()


@pytest.fixture
def node(cluster):
    return cluster.start(1)[0]


@pytest.fixture
def tab(browser, node):
    tab = DashboardTab(browser, node.http_address)
    tab.wait_for("#state", "Healthy")
    tab.page.click("#to-keys")
    yield tab
    assert [] == [words for words in tab.complaints if not words.startswith(FAILED_REQUEST)]
    assert 0 == tab.page.locator("img[src=x]").count()
