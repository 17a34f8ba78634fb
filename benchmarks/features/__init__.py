"""`python -m benchmarks features`: time each feature through each interface, beside etcd or a floor.

`rows` is the table of features. Its scenarios are in `clients`, `libraries` and `programs`. `command` starts the nodes and one
`worker` process for each system, and `report` formats the results.
"""
