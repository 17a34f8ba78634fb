"""Live copies of the keys with a prefix, their cache on disk, and typed settings."""
