"""The simulator itself. It does not depend on the checks: those are `Observer` objects, which it notifies of node events.

Read the modules in this order: `process` (time and threads), `disk`, `network`, `world_config` (the parameters of a simulation
run), `trace`, `node` and `world`.
"""
