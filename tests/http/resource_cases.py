"""A small Klein application to serve in tests."""

from twisted.web.resource import Resource
from twisted.web.server import Site

from hraft.http.site import HttpSite, MountedResource


def application(site: HttpSite) -> Site:
    """Return a Site that has the API at /store."""
    root = Resource()
    root.putChild(b"store", MountedResource(site))
    return Site(root, reactor=site.clock, timeout=None)
