"""The server that `twist hraft` runs: it parses the options, starts and stops a node, and joins a cluster."""
