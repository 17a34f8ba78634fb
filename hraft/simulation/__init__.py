"""Deterministic simulation of a whole cluster in one thread: real nodes on a simulated clock, network and disk.

The code calls one simulation run a "world". A seed determines its random choices.

- `machine` is the simulator itself. It can be read without the other packages.
- `checks` observes a simulation run, and checks the safety properties.
- `hosting` runs asyncio programs inside a simulation.
- `nodes` has the simulation runs that test the nodes.
- `clients` has the simulation runs that test the real client.
- `result` defines the result of both kinds of run.
- `__main__` is the command that starts runs from seeds.
- `cluster` is the simulated cluster that applications use in their own tests.
"""
