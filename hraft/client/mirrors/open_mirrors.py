"""Counts the open mirrors in this process, to warn an application that keeps opening mirrors of the same prefix."""

from weakref import ref

from hraft.client.routing.scope import Scope

_MANY_MIRRORS_COUNT = 20

#: The key prefix of each mirror that `add` has counted, keyed by a weak reference to the mirror's scope.
_prefixes: dict[ref[Scope], str] = {}
_reported_prefixes: set[str] = set()


def add(scope: Scope, prefix: str) -> None:
    """Count a mirror until its scope ends. Log one warning if many mirrors of its prefix are open."""
    if prefix in _reported_prefixes or not scope.log.is_enabled:
        return
    # The weakref callback is a built-in method on purpose. A signal handler can run inside a callback that is written in Python,
    # and its exception would be lost there.
    _prefixes[ref(scope, _prefixes.pop)] = prefix
    prefixes = dict(_prefixes)
    if list(prefixes.values()).count(prefix) < _MANY_MIRRORS_COUNT:
        return
    scopes = [reference() for reference, each in prefixes.items() if each == prefix]
    open_count = sum(each is not None and each.reason is None for each in scopes)
    if open_count >= _MANY_MIRRORS_COUNT:
        _reported_prefixes.add(prefix)
        text = (
            "this process has %d open mirrors of %r, and each needs its own connection: create the mirror once and share it "
            "(in Streamlit with st.cache_resource), or close it after use"
        )
        scope.log.write("warning", text, open_count, prefix)


def forget_all() -> None:
    """Reset the counts and the record of logged warnings. Tests use this."""
    _prefixes.clear()
    _reported_prefixes.clear()
