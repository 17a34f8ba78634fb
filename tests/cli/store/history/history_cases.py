"""A node in memory, for `hraft history` and `hraft undo`."""

from hraft.kv.commands import Compact, Delete, EnableHistory, Set, encode_command, stamped
from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node


class HistoryNode(Node):
    def __init__(self, is_recorded=True, who="writer"):
        super().__init__(who)
        self.store = self.site.node.state_machine
        self.site.node.feature_level = 3
        if is_recorded:
            self.apply(EnableHistory("p/", 20, 8 * 2**20))

    def apply(self, command, user="ann"):
        """Apply a command, and return the store's revision."""
        self.store.apply(100 + self.revision, stamped(command, encode_command(command), user, 1799374449))
        return self.revision

    def write(self, key, value):
        return self.apply(Delete(key.encode()) if value is None else Set(key.encode(), value.encode()))

    def forget_watch_history(self):
        self.apply(Compact(self.write("elsewhere", "1")))

    def contents(self):
        return {key.decode(): record.value.decode() for key, record in self.store.range(b"p/", b"p0")}

    def hraft(self, *words, **options):
        """Return the exit code, stdout and stderr."""
        self.requests.clear()
        result, printed = run(self, *map(str, words), **options)
        return result.exit_code, printed, result.stderr
