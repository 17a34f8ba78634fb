"""The HTTP API of a node, as a Klein application. `hraft.http` serves it.

The routes are in `store/`, `admin/` and `dashboard/`, and `tree.py` lists them. The other modules are what every route passes.
"""
