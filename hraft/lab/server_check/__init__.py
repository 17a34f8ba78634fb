"""`hraft lab check --server`: runs a student's server as three real processes, and checks the exercises of docs/learn/lab.md."""
