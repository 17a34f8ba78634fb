"""What clients of etcd rely on. Data only, see `planted_bug`."""

from tests.release.planted.planted_bug import bug

_NO_ETCD = "the API of etcd is not simulated"

ETCD = (
    bug(
        "C16a",
        "the response to a write has the revision of the store",
        "etcd/service",
        "PutResponse(self.header(cast(Written, written).revision))",
        "PutResponse(self.header())",
        unseen=_NO_ETCD,
    ),
    bug(
        "C16b",
        "the first message of a watch contains the first changes, too",
        "etcd/watch",
        "        return self.message(created=True)\n",
        '        return b""\n',
        unseen=_NO_ETCD,
    ),
    bug(
        "C16c",
        "several messages of a watch are in one HTTP chunk",
        "etcd/watch",
        "chunk(line)",
        "chunk(2 * line)",
        unseen=_NO_ETCD,
    ),
    bug(
        "C16d",
        "a compacted revision is served",
        "etcd/ranges",
        "    if store.is_compacted and store.oldest_revision >= revision != store.revision:\n",
        "    if False:\n",
        unseen=_NO_ETCD,
    ),
    bug(
        "C16e",
        "the loss of the leader is reported with a permanent error",
        "etcd/errors",
        '        return EtcdError(UNAVAILABLE, "etcdserver: no leader")\n',
        '        return EtcdError(INTERNAL, "etcdserver: no leader")\n',
        unseen=_NO_ETCD,
    ),
    bug(
        "C16f",
        "a defect during a keep-alive is reported with a permanent error",
        "etcd/gateway",
        "    if found.code == INTERNAL:\n",
        "    if False:\n",
        unseen=_NO_ETCD,
    ),
    bug(
        "C16g",
        "a keep-alive of a lease that has ended is an error",
        "etcd/service",
        "                return LeaseResponse(self.header(), message.id)\n",
        "                raise\n",
        unseen=_NO_ETCD,
    ),
)
