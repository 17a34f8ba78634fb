"""All I/O of the client: one interface, implemented with asyncio, with Twisted and with threads."""
