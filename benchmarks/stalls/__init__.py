"""`python -m benchmarks stalls`: how long one large thing blocks a node, and whether the cluster notices.

`rows` has the inputs, `command` starts three nodes with default settings for each, `measured_node` records their turns, and
`bystander` holds a short lease and writes meanwhile. `crowds` has cheap clients for the rows with thousands of connections.
"""
