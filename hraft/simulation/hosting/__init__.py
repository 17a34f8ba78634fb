"""Runs asyncio programs inside a simulation.

`event_loop`, `connections` and `client_driver` connect the real client to the real HTTP API. `program_loop` and `programs` run
the coroutines that users pass to `Cluster.run`.
"""
