"""The checks that must pass in every simulation run.

`coverage_points`, `disk_check` and `safety` observe a run while it is in progress. `checked_world` sets up a simulation
with all of these observers. `store_check` checks the key-value store at the end of a run.
"""
