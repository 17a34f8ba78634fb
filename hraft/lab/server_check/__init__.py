"""`hraft lab check --server`: runs a student's server as three real processes, and checks the exercises of docs/learn/lab.md.

The report of a failure shows the usual ports in place of those that the check has used.
"""
