"""The client's representation of HTTP API requests and responses, and their JSON encoding."""
