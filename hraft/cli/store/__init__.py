"""The subcommands that read, write, import and export keys."""
