"""The table of HTTP error codes in docs/reference/errors.md has exactly the codes of the source."""

import re

from hraft import errors
from tests.support.paths import ROOT

#: The ways in which a module names a code. Searching the text is much faster than parsing each module.
CODE = re.compile(r'(?:\bProblem\(\s*[\w.]+,|\bretry_later\(|\bcode=)\s*"(\w+)"')
#: A query parameter can get its code as a positional argument.
PARAMETER_CODE = re.compile(r'"(bad_\w+)"')


def codes_of_the_source() -> set[str]:
    codes = {kind.code for kind in errors.REQUEST_ERRORS}
    for package in ("auth", "etcd", "execution", "http", "server", "web"):
        for path in (ROOT / "hraft" / package).rglob("*.py"):
            text = path.read_text("utf-8")
            codes.update(CODE.findall(text), PARAMETER_CODE.findall(text))
    return codes


def codes_of_the_table() -> list[str]:
    """Return the codes of the rows that have a status and advice."""
    page = (ROOT / "docs" / "reference/errors.md").read_text("utf-8")
    section = page.partition("### HTTP error codes")[2].partition("\n#")[0]
    cells = re.findall(r"^\| (`.+`) \| \d[\d, ]+ \| \S.* \|$", section, re.MULTILINE)
    return re.findall(r"`(\w+)`", " ".join(cells))


def test_the_table_has_each_error_code_once() -> None:
    """Clients log these codes, and operators search for them."""
    assert sorted(codes_of_the_source()) == sorted(codes_of_the_table())
