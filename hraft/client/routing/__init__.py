"""Brings a request to a node that serves it, exactly once: the choice of the node, timeouts, retries and sessions."""
