"""The HTTP API of a node, as a Klein application. `hraft.http` serves it.

The routes are defined in `store/`, `admin/` and `dashboard/`, and `tree.py` combines them. The other modules implement the steps
that all routes share, such as access control, parsing and error handling.
"""
