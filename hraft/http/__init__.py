"""An HTTP server for a Klein resource: connections, their limits, and their share of the reactor's time.

`site.py` accepts connections, `http1.py` and `http2.py` serve them, and `resource.py` passes each request to the application,
which is `hraft.web`.

These limits ensure that no client can block the node:

- An HTTP/1.1 connection has one request in progress. When more than 16 KiB of pipelined requests are waiting, the node stops
  reading the socket.
- `hraft/time_budget.py` limits the time that requests, TLS handshakes and watches may use in one reactor turn (one iteration of
  the event loop).
- `memory.py` limits the total size of the buffered data.
- `hraft/limits.py` limits the number of keys in a log entry, so that no entry takes longer than 50 ms to apply.
- `http/admission.py` defines which clients have priority when the node is busy or at its connection limit.
- If authentication is on, the request bodies of unauthenticated clients are not stored, except for small ones in the etcd API,
  such as a login.
- A client that does not read its responses times out. The timeout restarts each time the connection's write buffer drains. The
  kernel accepts only 128 KiB of unsent data (`TCP_NOTSENT_LOWAT`), so the buffer drains often even for a slow reader.
"""
