"""Copies of the lab's server: one with the three exercises solved as their hints advise, and some with a typical mistake."""

from tests.support.paths import ROOT

UNCHANGED = (ROOT / "hraft" / "lab" / "server.py").read_text("utf-8")


def changed(source, replacements):
    for old, new in replacements.items():
        assert old in source, old
        source = source.replace(old, new)
    return source


COMMAND = """
class Forward(amp.Command):
    arguments = [(b"write", amp.Unicode())]
    response = [(b"status", amp.Integer()), (b"text", amp.Unicode())]

class Peer("""
FORWARDING = """
    @Forward.responder
    def forwarded(self, write):
        done = defer.ensureDeferred(self.write(*json.loads(write)))
        return done.addCallback(lambda result: {"status": result[0], "text": result[1]})

    async def forward(self, keys, request_id=None):
        peer = self.peers.get(self.leader_by_term.get(self.raft.current_term))
        if peer is None or not peer.is_connected():
            return await self.write(keys, request_id)
        try:
            done = peer.connection.callRemote(Forward, write=json.dumps([keys, request_id]))
            response = await done.addTimeout(WRITE_TIMEOUT_SECONDS, reactor)
        except Exception:
            return 504, "the outcome is unknown"
        return response["status"], response["text"]

    async def write(self, keys, request_id=None)"""
APPLYING = """if change.get("request") not in self.request_ids:
                self.keys.update(change["keys"])
            if change.get("request"):
                self.request_ids.add(change["request"])"""
READING = """status, text = await self.server.write({})
        if status != 200:
            return respond(request, status, text)
        return json.dumps({key:"""

SOLVED = changed(
    UNCHANGED,
    {
        "def get(": "async def get(",
        "return json.dumps({key:": READING,
        "class Peer(": COMMAND,
        "    async def write(self, keys: dict[str, str | None])": FORWARDING,
        "server.write(keys)": 'server.forward(keys, request.getHeader("Request-Id"))',
        "server.write({key: None})": 'server.forward({key: None}, request.getHeader("Request-Id"))',
        '"keys": keys}': '"keys": keys, "request": request_id}',
        "self.applied_index = 0": "self.applied_index, self.request_ids = 0, set()",
        'self.keys.update(change["keys"])': APPLYING,
    },
)
IDS_IN_MEMORY = """if request_id and request_id in self.request_ids:
            return 200, ""
        self.request_ids.add(request_id or "")
        if request_id and self.raft.role != "leader":
            return 503, ""
        peer = self.peers.get("""
IDS_CHECKED_IN_WRITE = {
    'if change.get("request") not in self.request_ids:': "if True:",
    "write_id = uuid4().hex": """if request_id in self.request_ids:
            return 200, ""
        write_id = uuid4().hex""",
}
#: Each mistake has its change to the solved server, the number of the scenario that finds it, and words of the explanation.
MISTAKES = {
    "answers before the commit": ({"await applied.addTimeout(WRITE_TIMEOUT_SECONDS, reactor)": "pass"}, 1, "after the commit"),
    "refuses all reads": ({"await self.server.write({})": '503, "no"'}, 1, "must answer a read"),
    "takes a timeout for success": ({'504, "the outcome is unknown"': '200, ""'}, 2, "cannot have reached the leader"),
    "keeps ids outside the log": ({"peer = self.peers.get(": IDS_IN_MEMORY, ', "request": request_id': ""}, 3, "from the log"),
    "keeps ids while it leads": ({'get("request"):': 'get("request") and self.raft.role == "leader":'}, 3, "from the log"),
    "forwards no id": ({"json.dumps([keys, request_id])": "json.dumps([keys])"}, 3, "must forward the request id"),
    "checks ids before the commit": (IDS_CHECKED_IN_WRITE, 3, "in `apply_committed`"),
    "deletes without an id": ({'{key: None}, request.getHeader("Request-Id")': "{key: None}"}, 3, "DELETE"),
    "forwards its reads": ({"server.write({})": "server.forward({})"}, 4, "forwards the empty change"),
}
