"""Runs asyncio programs in a world.

`event_loop`, `connections` and `client_driver` connect the real client to the real HTTP API. `program_loop` and `programs` run
the programs of users.
"""
