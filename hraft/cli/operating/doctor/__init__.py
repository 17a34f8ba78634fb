"""`hraft doctor`: finds problems in a running cluster or a data directory, and suggests solutions."""
