"""A headless Chromium that opens the dashboard of a node and records all errors of the page.

Playwright controls the browser that is installed on the system, because its own download is not available everywhere.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import require

NAMES = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
#: The browser logs failed requests. Without a leader or a node, they are not errors of the page.
FAILED_REQUEST = "Failed to load resource"
#: Screenshots of the tests; not under version control.
OUTPUT = Path(__file__).resolve().parent.parent / ".output"


def browser_path() -> str:
    """Return the path of the browser, which the test requires."""
    found = next((path for name in NAMES if (path := shutil.which(name))), None)
    require("chromium", found, "on Debian: apt-get install chromium")
    return found


@contextmanager
def chromium() -> Iterator[Any]:
    """A Playwright browser."""
    require("playwright", find_spec("playwright"), 'pip install -e ".[integration]"')
    from playwright import sync_api as playwright

    path = browser_path()
    # The sandbox of Chromium does not work as root in a container, and the pages are our own.
    options = ["--no-sandbox"] if os.geteuid() == 0 else []
    with playwright.sync_playwright() as running:
        browser = running.chromium.launch(executable_path=path, args=options, timeout=1000 * PATIENCE_SECONDS)
        yield browser
        browser.close()


class DashboardTab:
    """A browser tab with the dashboard of one node."""

    def __init__(self, browser: Any, address: str, scheme: str = "http", fragment: str = "", **options: Any) -> None:
        self.context = browser.new_context(**{"viewport": {"width": 1280, "height": 900}, **options})
        self.context.set_default_timeout(1000 * PATIENCE_SECONDS)
        self.page = self.context.new_page()
        #: Errors, including violations of the Content-Security-Policy, which Chromium writes to the console.
        self.complaints: list[str] = []
        self.page.on("console", lambda message: message.type in ("error", "warning") and self.complaints.append(message.text))
        self.page.on("pageerror", lambda error: self.complaints.append(str(error)))
        #: Requests to other hosts than the node.
        self.foreign: list[str] = []
        url = f"{scheme}://{address}/"
        self.page.on("request", lambda request: request.url.startswith(url) or self.foreign.append(request.url))
        self.page.goto(url + fragment)

    def wait_for(self, selector: str, text: str) -> None:
        """Wait until the element contains the text. The page's policy forbids to evaluate a function repeatedly."""
        from playwright.sync_api import expect

        expect(self.page.locator(selector)).to_contain_text(text, timeout=1000 * PATIENCE_SECONDS)

    def wait_for_value(self, selector: str, value: str) -> None:
        """Wait until a field has the value."""
        from playwright.sync_api import expect

        expect(self.page.locator(selector)).to_have_value(value, timeout=1000 * PATIENCE_SECONDS)

    def text(self, selector: str) -> str:
        said: str = self.page.inner_text(selector)
        return said

    def picture(self, name: str, whole: bool = True) -> None:
        OUTPUT.mkdir(exist_ok=True)
        self.page.screenshot(path=OUTPUT / f"{name}.png", full_page=whole)
