"""What programs hold: leases, and the locks, elections and jobs that are built on them."""
