import pytest

from tests.support.mirrored_store import MirroredStore


@pytest.fixture
def store():
    with MirroredStore() as store:
        yield store
