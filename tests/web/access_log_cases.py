"""What test_access_log.py shares with its slow tests in tests/slow/edges/web."""

import re

from hraft.web.access_log import access_log
from tests.support.users_doubles import GuardedSite

LINE = re.compile(r'\S+ - (\S+) \[[^]]+\] "[^"]+" (\d{3} \S+ [\d.]+)(?: revision=(\w+) ([!#-~ ]+) \2)?\n')


class Logged(GuardedSite):
    def __init__(self):
        self.lines = []
        super().__init__(observers=[access_log(self.lines.append, lambda: 0.0)])

    def last(self):
        """Return the user, the revision and the changes."""
        assert "SECRET" not in self.lines[-1]
        user, _, revision, changes = LINE.fullmatch(self.lines[-1]).groups()
        return user, revision, (changes or "").split()
