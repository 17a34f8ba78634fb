"""The simulator itself, which knows none of its checks. It tells each `Observer` what happens to the nodes.

Read it in this order: `process` (time and threads), `disk`, `network`, `shape` (the parameters of a world), `trace`, `node` and
`world`.
"""
