"""A sample of the contacts between the client and its program. `tests/client/test_each_contact.py` has all of them."""

import pytest

from tests.support.contacts.cases import SAMPLE
from tests.support.contacts.judge import judge
from tests.support.requirements import needs_posix

pytestmark = [pytest.mark.edge, needs_posix]


def test_the_program_keeps_what_it_holds_and_owns_and_ends(tmp_path):
    faults = judge(SAMPLE, tmp_path)
    assert not faults, "\n".join(f"{case} -> {fault}" for case, fault in faults.items())
