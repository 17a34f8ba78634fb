"""How the client chooses a node, and what it reports. Data only, see `planted_bug`."""

from tests.release.planted.planted_bug import bug

#: Short timeouts do no harm while late attempts stay open.
_WITHOUT_PATIENCE = ("scope, patience)", "scope)")

CLIENTS = (
    bug(
        "C20a",
        "a client with several endpoints never lets a follower forward a write",
        "client/routing/caller",
        "        if way.may_redirect:\n",
        "        if way.may_redirect or (request.is_redirected and len(caller.endpoints) > 1):\n",
    ),
    bug(
        "C20b",
        "a redirect to the address that was just asked is followed for ever",
        "client/routing/endpoints",
        "        url = endpoints.safe_url(address, way.url)\n",
        "        url = endpoints.safe_url(address, way.url)\n"
        "        if url == way.url:\n            self._next = way\n            return True\n",
    ),
    bug(
        "C20c",
        "a node that was silent is not tried while another one only refuses connections",
        "client/routing/endpoints",
        "        if not self._failures:\n",
        "        urls = tuple(url for url in urls if not self._failures.get(url)) or urls\n        if not self._failures:\n",
    ),
    bug(
        "C20d",
        "after a timeout, the next attempt takes another idle connection",
        "client/routing/caller",
        "        if is_sent and not is_reached:",
        "        if False:",
        "        elif responses:\n",
        "        elif False:\n",
    ),
    bug(
        "C20e",
        "the timeouts of a call do not grow",
        "client/routing/caller",
        "            len(self._silences),\n",
        "            0,\n",
        *_WITHOUT_PATIENCE,
    ),
    bug(
        "C20f",
        "a quick error of one endpoint keeps the timeouts short for the others",
        "client/routing/caller",
        "        if verdict is not Verdict.REDIRECT:\n",
        "        if verdict is not Verdict.REDIRECT:\n            del self._silences[self._rounds_count // 3 :]\n",
        *_WITHOUT_PATIENCE,
    ),
    bug(
        "C20g",
        "a write without a session gives up at the first endpoint that refuses the connection",
        "client/routing/caller",
        "        if not error.has_timed_out:\n",
        "        if not self._request.is_repeatable:\n            raise self._deadline_error()\n"
        "        if not error.has_timed_out:\n",
    ),
    bug(
        "C21",
        "the mark of a finished job is tried once",
        "client/recipes/once",
        "                reason = str(error)\n",
        "                raise\n",
    ),
    bug(
        "C22",
        "the refusal of a retry is taken for the outcome of the first attempt",
        "client/routing/outcomes",
        "    if response.status < 300:\n",
        "    if response.status < 500:\n",
    ),
    bug(
        "C23a",
        "a waiter misses a departure between its read of the queue and its watch",
        "client/recipes/lock_queue",
        "changes(keys, self._revision)",
        "changes(keys, None)",
    ),
    bug(
        "C23b",
        "a waiter for a semaphore only watches the key directly ahead",
        "client/recipes/lock_queue",
        "min(self._ahead), max(self._ahead)",
        "max(self._ahead), max(self._ahead)",
    ),
    bug(
        "C23c",
        "a waiter for a semaphore with a high limit counts its own key as ahead",
        "client/recipes/lock_queue",
        "last = [pair for pair in queue if pair.create_revision < fence.revision]",
        "last = queue",
    ),
    bug(
        "C23d",
        "a semaphore with a high limit only counts the keys that its join has returned",
        "client/recipes/lock_queue",
        "        if oldest.count == len(oldest.pairs):\n",
        "        if oldest.count == len(oldest.pairs) or not is_narrow:\n",
    ),
)
