"""Deterministic simulation of a whole cluster in one thread: real nodes on a simulated clock, network and disk.

The engine can be read alone, in this order: `process` (time and threads), `disk`, `network`, `shape` (the parameters of a world),
`trace`, `node` and `world`. It tells each `Observer` what happens to the nodes. All other modules build on it:

- `marks`, `disk_check` and `safety` observe a world, and `checked_world` is a world with all of them.
- `workload`, `acknowledged_writes` and `probes` are its clients, `random_commands` what they send, and `faults` what goes wrong.
- `event_loop`, `connections` and `client_driver` run asyncio programs with the real client against the real HTTP API.
- `clients` has the worlds that judge the real client. `result` is the result of any world.
- `program_loop` and `programs` run the programs of users.
- `final_checks` and `store_check` end a run. `__main__` runs worlds from seeds, and `cluster` is for tests of applications.
"""
