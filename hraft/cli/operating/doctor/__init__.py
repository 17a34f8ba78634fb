"""The subcommand doctor: finds problems of a running cluster or a data directory, and suggests solutions."""
