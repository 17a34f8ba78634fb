"""The subcommands history and undo."""
