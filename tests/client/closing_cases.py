"""What test_closing.py shares with its slow tests in tests/slow/edges/client."""

HALF_A_RESPONSE = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nX-Hraft-Cluster: c\r\n\r\n3\r\nabc\r\n"
