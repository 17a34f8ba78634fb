"""The objects that `BlockingClient` returns: blocking versions of watches, leases, locks, elections, jobs and mirrors."""
