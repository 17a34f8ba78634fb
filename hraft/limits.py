"""Limits that clients, operators and applications can meet. Units are in the names.

Every other constant is defined at the top of the module that uses it.
"""

from __future__ import annotations

from msgspec import Struct

# --- requests ------------------------------------------------------------------------------------
#: Body of an HTTP request. A value of 1.5 MiB, the limit of etcd, needs 2 MiB in base64.
REQUEST_BODY_BYTES = 2304 * 1024
#: Nesting of JSON in a request.
REQUEST_JSON_DEPTH = 64
#: A key, which has to fit into a request line when it is percent-encoded.
KEY_BYTES = 1024
#: Keys that one request may set.
SET_KEYS_COUNT = 2_000
#: Keys in one page of a listing: at most, and when the request does not say.
PAGE_KEYS_COUNT = 10_000
PAGE_KEYS_DEFAULT_COUNT = 1000
#: Size of one page of a listing.
PAGE_BYTES = 4 * 1024 * 1024
#: From the first byte of a request to its last.
REQUEST_TIMEOUT_SECONDS = 30.0
#: How long a write waits until it is committed and applied.
PROPOSE_TIMEOUT_SECONDS = 10.0
#: Writes are rejected while this many of them, or of committed entries, wait to be applied.
WAITING_PROPOSALS_COUNT = 100_000
APPLY_LAG_ENTRIES_COUNT = 50_000
#: How long a linearizable read waits until the leader is confirmed.
READ_TIMEOUT_SECONDS = 5.0
#: How long a join request waits until the node is a member.
JOIN_TIMEOUT_SECONDS = 10.0

# --- transactions and leases ---------------------------------------------------------------------
# These limits decide what the commands of a log do, on all nodes and in all later versions, so they never change
# (`hraft.feature_level`). An entry is applied in one reactor turn, which must take less than 50 ms.
#: Comparisons in a transaction, and operations in each of its branches, including those of nested transactions.
TRANSACTION_OPERATIONS_COUNT = 128
#: Levels of nested transactions.
TRANSACTION_DEPTH = 8
#: Keys, and their size, that one transaction may compare and read.
TRANSACTION_KEYS_COUNT = 4_000
TRANSACTION_BYTES = 4 * 1024 * 1024
#: Keys that one request may delete.
DELETE_KEYS_COUNT = 5_000
#: Leases of all clients together.
LEASES_COUNT = 100_000
#: Keys that may be attached to one lease.
LEASE_KEYS_COUNT = 20_000
#: Keys of ended leases that one entry removes.
LEASE_SLICE_KEYS_COUNT = 1_000
#: The longest time to live of a lease.
LEASE_TTL_SECONDS = 365 * 24 * 3600


class StoreLimits(Struct, frozen=True):
    """Limits of the store's history and client sessions. They never change, like those above. Tests use smaller values."""

    #: Changes that a watch can still start from.
    history_events_count: int = 50_000
    history_bytes: int = 32 * 1024 * 1024
    #: Client sessions, and the results that are kept for each of them and in all. Repeated writes get these results.
    sessions_count: int = 10_000
    session_answers_count: int = 64
    sessions_bytes: int = 32 * 1024 * 1024
    #: Keys of ended leases that one entry removes.
    lease_slice_keys_count: int = LEASE_SLICE_KEYS_COUNT


DEFAULTS = StoreLimits()

# --- connections ---------------------------------------------------------------------------------
#: HTTP connections. Fewer if the process may not open enough files, or has too little memory.
HTTP_CONNECTIONS_COUNT = 65_000
#: Those that a node takes with any amount of memory.
HTTP_CONNECTIONS_LEAST_COUNT = 2048
#: Refused clients whose connections are not closed yet, in addition to HTTP_CONNECTIONS_COUNT.
HTTP_REFUSED_COUNT = 128
#: An HTTP connection without a request is closed after this time.
IDLE_CONNECTION_TIMEOUT_SECONDS = 60.0
#: Watchers with a connection each, and never more than three quarters of the HTTP connections.
WATCHERS_COUNT = HTTP_CONNECTIONS_COUNT * 3 // 4
#: Watchers in the streams of gRPC, of all clients together.
GRPC_WATCHERS_COUNT = 50_000
#: Messages that wait until a watcher reads.
WATCH_PORTION_BYTES = 64 * 1024
#: A watcher that does not read its messages is disconnected after this time, except in etcd's API.
WATCH_UNREAD_SECONDS = 30.0
#: Watches end when their node had no contact with a leader for this time, so that clients resume them on another node.
#: In etcd's API, only those whose client asks for it.
WATCH_LEADERLESS_SECONDS = 5.0
#: A watcher receives a progress message when there was no change for this time.
WATCH_SILENCE_SECONDS = 15.0
#: A quiet key proves nothing over more revisions than this. They may be the gap of a restore, which can bring back an old value.
#: Two restores would have to be less than ten seconds apart for a smaller gap.
QUIET_REVISIONS_COUNT = 1_000_000
#: Requests in one batch; the size of its body, and that of all its responses; the size of one of these.
BATCH_REQUESTS_COUNT = 64
BATCH_BYTES = 512 * 1024
BATCH_RESPONSE_BYTES = 64 * 1024
#: The paths and queries of a batch together. A node decodes them without a pause.
BATCH_PATHS_BYTES = 16 * 1024
#: Open dashboard pages.
EVENT_STREAMS_COUNT = 64
#: Backups over HTTP at the same time.
BACKUPS_COUNT = 2
#: A client that does not read its backup is disconnected after this time.
BACKUP_UNREAD_SECONDS = 60.0

# --- cluster -------------------------------------------------------------------------------------
#: Voters and learners of a cluster.
MEMBERS_COUNT = 64
NODE_ID_CHARACTERS_COUNT = 256
ADDRESS_CHARACTERS_COUNT = 512
#: Connections from other nodes.
PEER_CONNECTIONS_COUNT = 128
#: Files and connections other than those of clients: two connections from and to each member, refused clients, data files.
RESERVED_FILES_COUNT = PEER_CONNECTIONS_COUNT + 2 * MEMBERS_COUNT + HTTP_REFUSED_COUNT + 64
#: The limit of open files that a node needs to serve HTTP_CONNECTIONS_COUNT clients.
FILES_COUNT = HTTP_CONNECTIONS_COUNT + RESERVED_FILES_COUNT
#: A node with more committed entries than this left to apply is not ready.
READY_LAG_ENTRIES_COUNT = 1000

# --- log and snapshots ---------------------------------------------------------------------------
#: One log entry. A byte of a request's body can take up to six bytes there, because JSON escapes it.
ENTRY_BYTES = 8 * 1024 * 1024
#: A snapshot is written when the log has grown by this many entries or bytes.
SNAPSHOT_ENTRIES_COUNT = 100_000
SNAPSHOT_LOG_BYTES = 64 * 1024 * 1024
#: Entries before the snapshot that are kept for followers that are slightly behind.
KEPT_ENTRIES_COUNT = 10_000
#: Writes are rejected when less space than this is free on the disk.
DISK_RESERVE_BYTES = 64 * 1024 * 1024

# --- users ---------------------------------------------------------------------------------------
USERS_COUNT = 1_000
USER_TOKENS_COUNT = 16
USER_RULES_COUNT = 256

# --- the client library --------------------------------------------------------------------------
#: Timeout of one attempt.
CLIENT_TIMEOUT_SECONDS = 10.0
#: Timeout of a call with all its attempts.
CLIENT_DEADLINE_SECONDS = 30.0
#: Time to live of a lease.
CLIENT_LEASE_TTL_SECONDS = 15
#: The highest `limit` of a lock.
LOCK_HOLDERS_COUNT = 1000
