"""The simulator itself. It contains no safety checks: those are `Observer` objects, which it notifies of each node's events.

Read the modules in this order: `process` (time and threads), `disk`, `network`, `world_config` (the parameters of a simulation
run), `trace`, `node` and `world`.
"""
