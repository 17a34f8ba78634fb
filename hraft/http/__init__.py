"""An HTTP server for a Klein resource: connections, their limits, and their share of the reactor's time.

`site.py` accepts connections, `http1.py` and `http2.py` serve them, and `resource.py` passes each request to the application,
which is `hraft.web`.
"""
