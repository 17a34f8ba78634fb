"""The error for a common mistake names the way out."""

import pytest

from hraft.http.problems import Problem
from hraft.web.parameters import TO_THE_LAST, check_not_all
from tests.client.client_cases import client_on
from tests.support.client_calls import outcome_of
from tests.support.fake_cluster import FakeCluster


def test_a_collection_is_not_converted_with_str():
    cluster = FakeCluster()
    client = client_on(cluster)
    for call, advice in (
        (client.put("a", {"x": 1}), "json.dumps()"),
        (client.get_many(["a", "b"]), "transaction"),
        (client.put("a", 1), "str()"),
    ):
        error = outcome_of(cluster, call, 0)
        assert isinstance(error, TypeError)
        assert advice in str(error)


def test_the_refusal_to_delete_all_keys_names_the_argument():
    with pytest.raises(Problem) as caught:
        check_not_all(b"", TO_THE_LAST)
    assert "all_keys=True" in caught.value.detail


@pytest.mark.parametrize(("endpoint", "is_advised"), [("node", True), ("node:11080", False)])
def test_an_endpoint_without_a_port_names_the_usual_one(endpoint, is_advised):
    cluster = FakeCluster()
    client = client_on(cluster, [endpoint])
    cluster.down.update(client._caller.endpoints.urls)
    error = str(outcome_of(cluster, client.get("a"), 10))
    assert (True, is_advised) == ("no node can be reached" in error, "11000" in error)
