"""Mirrors: live local copies of all keys with a given prefix, with an optional disk cache and typed settings."""
