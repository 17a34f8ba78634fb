"""The network between nodes, based on Twisted's AMP.

Dialling takes at most 2 s, and is repeated after growing pauses of up to 1 s. The node that dialled sends a `Ping` every 0.5 s,
and both close a connection after 3 s without data. The other node sends pings, too, while it has received only a part of a box,
or while a large message of its own is on its way.

A Raft message or snapshot chunk of more than 4 KiB counts as on its way until a later ping is answered, or the connection is
lost. Until then, a chunk is not repeated, and further messages stay on the same connection.
"""
