"""Which cluster a node belongs to: founding a cluster, joining one, and detecting a split brain."""
