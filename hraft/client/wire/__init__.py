"""The requests and responses of the HTTP API, and their JSON."""
