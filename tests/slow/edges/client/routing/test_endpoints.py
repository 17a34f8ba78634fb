"""The slow tests that belong to tests/client/routing/test_endpoints.py."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import Clock

from hraft.client.routing.endpoints import EndpointList, Round
from tests.client.routing.endpoints_cases import FAILURES, HIDDEN, A, B, C, play

CLUSTER = "a" * 32


REACTIONS = st.sampled_from([*FAILURES, A, B, C, HIDDEN, None, "[", "serves"])


PAUSES = st.sampled_from([0, 40, 4000])


@given(
    st.lists(st.sampled_from([A, B, C]), min_size=1, unique=True),
    st.lists(st.tuples(st.booleans(), st.lists(REACTIONS, max_size=5), PAUSES, st.booleans()), max_size=8),
)
def test_after_any_history_each_endpoint_may_forward(listed, history):
    clock = Clock()
    endpoints = EndpointList(listed, clock.seconds)
    endpoints.is_in_cluster(listed[0], CLUSTER)
    endpoints.members_reported([A, B, C], listed[0])
    for is_write, reactions, pause_seconds, are_members_checked in history:
        for url in endpoints.members if are_members_checked else ():
            endpoints.member_checked(url, CLUSTER)
        checked = set(endpoints.in_order())
        played = play(Round(endpoints, is_write, is_write), reactions)
        clock.advance(pause_seconds)
        if played[-1][1] != "serves":
            # A node that has not used its permission to redirect has had the chance to serve.
            unhindered = {way.url for way, reaction in played if not way.may_redirect or reaction in FAILURES}
            assert set(listed) <= checked <= unhindered
        assert sum(way.may_redirect for way, _ in played) <= 2
