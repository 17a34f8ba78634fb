"""200 starts of `gunicorn --preload`. Whether a fork meets a thread of the client at a bad moment is a matter of chance."""

import pytest

from tests.support.preloaded import MODELS, check_starts
from tests.support.requirements import needs_library


@needs_library("gunicorn")
@needs_library("pydantic", "test")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("model", MODELS)
def test_no_start_leaves_a_broken_worker(cluster, model, has_tls):
    check_starts(cluster, model, has_tls, starts_count=50)
