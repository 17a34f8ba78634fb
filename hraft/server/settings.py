"""The settings of one node, already checked: made from a command line, or by an application that embeds hraft."""

from __future__ import annotations

import msgspec

from hraft import limits
from hraft.net.addresses import Address, Endpoint
from hraft.net.certificates import CertificateFiles
from hraft.node.interface import SnapshotPolicy, Timing


class NodeSettings(msgspec.Struct, frozen=True):
    """The settings of one node. docs/options.md describes the option behind each of them."""

    #: None keeps all data in memory.
    directory: str | None
    http_listening: Address | Endpoint
    #: The addresses that other nodes and clients use. `http_address` begins with https:// if the node serves HTTPS.
    http_address: str
    raft_listening: Address | Endpoint
    raft_address: str
    #: None takes the id from the data directory, or the Raft address for a new node.
    node_id: str | None = None

    join_targets: tuple[Address, ...] = ()
    #: File with the credentials that the node presents to the nodes in `join_targets`.
    join_credentials_file: str | None = None
    #: The number of nodes that start a new cluster together; None starts a cluster alone or joins one.
    bootstrap_expect: int | None = None
    is_learner: bool = False
    leaves_on_stop: bool = False
    #: As the leader, remove members that have been unreachable for this long; None never does.
    reap_after_seconds: float | None = None

    #: As a follower, forward writes to /key to the leader. Otherwise answer with 421 and its address, as hraftd does.
    forward: bool = True
    #: Serve the API of etcd (/v3).
    serves_etcd: bool = True
    #: None disables authentication.
    user_file: str | None = None
    #: File with a line for each HTTP request; None writes none.
    access_log_file: str | None = None
    #: Host names that HTTP requests may use in addition to the node's own; None accepts only names that no other site can have.
    allowed_hosts: tuple[str, ...] | None = None

    #: TLS on the HTTP port, on connections between nodes, and for HTTPS requests to the nodes in `join_targets`.
    http_certificates: CertificateFiles = CertificateFiles()
    raft_certificates: CertificateFiles = CertificateFiles()
    join_certificates: CertificateFiles = CertificateFiles()

    timing: Timing = Timing()
    snapshot_policy: SnapshotPolicy = SnapshotPolicy()
    disk_reserve_bytes: int = limits.DISK_RESERVE_BYTES
    #: None makes no scheduled backups.
    backup_directory: str | None = None
    backup_interval_seconds: float = 3600.0
    #: The number of scheduled backups that are kept.
    backups_kept_count: int = 24
    #: The size at which the store is full; None derives it from the memory that the process may use.
    quota_bytes: int | None = None
