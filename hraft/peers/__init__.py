"""The network between nodes, based on Twisted's AMP. AMP sends each message as a "box" of keys and values.

A node dials (connects to) each of its peers. An attempt takes at most 2 s, and is retried with exponential backoff of up to 1 s.

The node that dialled sends a `Ping` every 0.5 s, and both nodes close the connection after 3 s without data. The accepting node
sends pings only while it has received an incomplete box, or while a large message that it sent is in flight.

A Raft message or snapshot chunk is large if it exceeds 4 KiB. It counts as in flight until the peer answers a ping that was sent
after it, or until the connection is lost. While it is in flight, a chunk is not sent again, and further messages use the same
connection so that they cannot overtake it.

So the leader sends its snapshot and each write over a slow link only once, and a link of 100 kbit/s is enough. But a large write
can make the link drop packets, and TCP delivers no data while it retransmits these packets. If the member behind the link is
needed for a majority, the leader can then lose its leadership. As a rule of thumb, a link that carries 1 Mbit/s and buffers up to
half a second of traffic needs an election timeout of 2000 ms. On such a link, 1000 ms can be too short.
"""
