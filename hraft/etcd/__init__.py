"""The etcd 3.5 v3 API, which lets clients that were written for etcd use hraft (docs/integrate/etcd.md).

The main modules are:

    messages    the etcd API messages, and their JSON encoding
    service     the implementation of the calls, independent of JSON and HTTP
    errors      the etcd error codes and messages
    ranges      range reads, both on their own and inside `transactions`
    locks       the lock and election calls; `lock_queues` does the waiting, and `queue_order` searches the queues
    watch       the messages that watches send
    gateway     the HTTP routes /v3/..., which decode JSON requests and pass them to the service

The whole etcd API is in this package. Nothing else in hraft depends on it, except for the code that adds it to a node.

The rest of this text is for users, and appears in docs/reference/rare-cases.md.

Rarer differences from etcd:

- If a field appears twice in a JSON object, the request is rejected with 400, because dropping either value could drop a
  comparison.
- Cancellation and progress requests in a watch are supported only over gRPC. Each watch message covers one revision.
- Leases that expire together share one revision. A lease lasts up to 365 days, and the response gives the granted `TTL`.
- A transaction that puts and deletes the same key, in nested transactions or with an open range, fails with `duplicate key given
  in txn request`.
- The limits of /v1 apply even when a transaction reads earlier revisions.
- etcd 3.7's `RangeStream`, as in `etcdctl get --stream`, is not supported. Use `limit` to read the range in parts. A 3.7 client
  must also leave `RejectOldCluster` off, because hraft reports version 3.5.24.
- gRPC reflection is not supported. Give the client etcd's `.proto` files.

Calls:

- A transaction that only reads needs just the `read` role, and is subject to the same limits as `kv/range`.
- A JSON request opens one watch, while a gRPC stream can carry many.
- If you haven't logged in, `cluster/member/list` only returns the members' HTTP addresses.
- After a restart, a node may report a lower revision than before, until it catches up with the leader.
- As in etcd, once a node has acknowledged your write, all its later responses reflect it. Serializable reads work without a
  leader, but they may miss recent writes that went through another node or through `/v1`.

Alarms and health:

`maintenance/alarm` reports `disk_full` as `NOSPACE`, and `state_differs` as `CORRUPT`. Alarms clear on their own once the problem
is solved, so `DEACTIVATE` does nothing. Neither does `defragment`.

`/health` returns 503, and the gRPC service `grpc.health.v1.Health` reports a failure, in these cases:

- There's no leader. Pass `?serializable=true` if you want `/health` to ignore this.
- This node's disk or the leader's is full. Pass `?exclude=NOSPACE` if you want `/health` to ignore this.
- The `state_differs` alarm is active for this node.

`/readyz` also offers etcd's `linearizable_read`, `serializable_read`, `data_corruption` and `non_learner` checks, though they
don't actually read a key. Unlike in etcd, `/readyz` itself passes on a learner.

Lock queues:

If you cancel a `Lock` or `Campaign` call, the node removes its key from the queue. But if the node stops first, or a disk is
full, the key can stay until its lease ends.

A killed node leaves its waiting calls in the queue, just as in etcd. When one of their keys reaches the front, it blocks everyone
else for as long as its lease is renewed.

If a call fails because you lost the connection, do one of these things:

- Retry on any node with the same name and lease. The call uses the same key, so you keep your place in the queue.
- Revoke the lease.
- Delete the key, which is `NAME/` followed by the lease id in hexadecimal.

To see who's in a queue, run `etcdctl get --prefix NAME/ --sort-by CREATE --keys-only`.

Streams:

If the cluster loses its majority, watches and waiting `Lock` calls stay open. If you'd rather have a stream fail, set the gRPC
metadata `hasleader: true`, or the `Grpc-Metadata-hasleader` header over JSON. After five seconds without a leader, the stream
then ends with the error `no leader`. Temporary errors carry gRPC status code 14 (`UNAVAILABLE`), which tells etcd clients to
retry.

A watch on a single key can resume for up to a million revisions, as long as the key exists and has not changed.

Kubernetes:

The Kubernetes 1.34 API server can use hraft as its store, but that hasn't been tested over a long period. Since it can't log in
as a user, protect its hraft nodes with `--client-cacert` instead of `--auth`.
"""
