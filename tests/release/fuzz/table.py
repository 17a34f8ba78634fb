"""All fuzz targets, in one table."""

from tests.release.fuzz import (
    access_targets,
    client_targets,
    disk_targets,
    flag_targets,
    history_targets,
    leader_targets,
    peer_targets,
    raft_targets,
    store_targets,
    text_targets,
    transfer_targets,
    web_targets,
)
from tests.release.fuzz.target import Target

TARGETS: dict[str, Target] = {
    target.name: target
    for module in (
        *(disk_targets, store_targets, peer_targets, raft_targets),
        *(web_targets, text_targets, client_targets, access_targets),
        *(history_targets, flag_targets, leader_targets, transfer_targets),
    )
    for target in module.TARGETS
}
