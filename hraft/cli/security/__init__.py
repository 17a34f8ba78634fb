"""The subcommands for users and certificates."""
