"""Delivers each request to a node that can serve it: node selection, timeouts, retries and exactly-once writes."""
