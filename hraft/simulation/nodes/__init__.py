"""The worlds that judge the nodes: `python -m hraft.simulation`.

`workload`, `acknowledged_writes` and `probes` are their clients, `random_commands` what these send, and `faults` what goes wrong.
`final_checks` ends a run.
"""
