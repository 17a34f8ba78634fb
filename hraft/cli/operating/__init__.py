"""The subcommands that run nodes, and that inspect and change a cluster."""
