"""The network between nodes, based on Twisted's AMP. AMP sends each message as a "box" of keys and values.

A node dials (connects to) each of its peers. An attempt takes at most 2 s, and is retried with exponential backoff of up to 1 s.

The node that dialled sends a `Ping` every 0.5 s, and both nodes close the connection after 3 s without data. The accepting node
sends pings only while it has received an incomplete box, or while a large message that it sent is in flight.

A Raft message or snapshot chunk is large if it exceeds 4 KiB. It counts as in flight until the peer answers a ping that was sent
after it, or until the connection is lost. While it is in flight, a chunk is not sent again, and further messages use the same
connection so that they cannot overtake it.
"""
