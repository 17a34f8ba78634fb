"""The subcommands for backups, and for the data directories of stopped nodes."""
