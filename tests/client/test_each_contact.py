"""Each object of the client, with each driver, at each contact with its program: references, forks and callbacks."""

import pytest

from tests.support.contacts.cases import CASES, DRIVERS
from tests.support.contacts.judge import judge
from tests.support.requirements import needs_posix

pytestmark = [pytest.mark.long, needs_posix]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("driver", DRIVERS)
def test_the_program_keeps_what_it_holds_and_owns_and_ends(tmp_path, driver):
    faults = judge([case for case in CASES if case.driver == driver], tmp_path)
    assert not faults, "\n".join(f"{case} -> {fault}" for case, fault in faults.items())
