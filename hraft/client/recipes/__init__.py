"""Coordination recipes of the client: leases, and the locks, elections and run-once jobs that are built on leases."""
