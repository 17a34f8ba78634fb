"""The HTTP API of a node, as a Klein application. `hraft.http` serves it.

Most routes are defined in `store/`, `admin/` and `dashboard/`, and `tree.py` combines them. `openapi.py` serves the description
of the API, and `startup.py` serves requests until the node has found its cluster. The other modules implement the steps that the
routes share, such as access control, parsing and error handling.
"""
