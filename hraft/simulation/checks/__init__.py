"""The checks of the nodes, which must pass in the runs of `hraft.simulation.nodes` and in a simulated `Cluster`.

`coverage_points`, `disk_check` and `safety` observe a run while it is in progress. `checked_world` sets up a simulation with all
of these observers. `store_check` checks the key-value store at the end of a run of `hraft.simulation.nodes`.
`restore_check` checks an application's own state machine at the end of a test.
"""
