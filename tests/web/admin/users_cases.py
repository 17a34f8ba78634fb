"""What test_users.py shares with its slow tests in tests/slow/edges/web/admin."""

from __future__ import annotations

import pytest

from tests.support.users_doubles import SharedUsers

BOB = {"user": "bob", "role": "write", "password": "sesame street"}


DONE = {"user": "bob", "is_in_file": False, "has_admin": True}


@pytest.fixture
def site() -> SharedUsers:
    return SharedUsers()
