"""An HTTP server for a Klein resource: connections, their limits, and their share of the reactor's time.

`site.py` accepts connections, `http1.py` and `http2.py` serve them, and `resource.py` passes each request to the application,
which is `hraft.web`.

No client can block the node. A connection has one request in progress, and beyond 16 KiB of further requests the socket is not
read. `hraft/turn_share.py` limits the time of requests, handshakes and watches per reactor turn, `memory.py` all buffered data,
and `hraft/limits.py` the keys in an entry, so that none takes longer than 50 ms to apply. `http/admission.py` says who comes
first on a busy or full node. Bodies of unauthenticated clients are not stored. The timeouts for a client that does not read begin
again each time its write buffer drains. The kernel takes only 128 KiB of unsent data (`TCP_NOTSENT_LOWAT`), so that this happens
often.
"""
