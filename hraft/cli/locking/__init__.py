"""The subcommands for locks, elections, jobs and leases."""
