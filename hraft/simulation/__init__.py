"""Deterministic simulation of a whole cluster in one thread: real nodes on a simulated clock, network and disk.

`machine` is the simulator, and can be read alone. `checks` observes its worlds, and `hosting` runs asyncio programs in them.
`nodes` has the worlds that judge the nodes, and `clients` those that judge the real client. `result` is the result of any world.
`__main__` runs worlds from seeds, and `cluster` is for tests of applications.
"""
