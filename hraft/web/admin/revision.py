"""Serves /v1/revision, which raises the store's revision.

When keys are copied from another store, this lets the revision continue above that store's revision.

`hraft.cli.backup.new_numbers` explains how a restore chooses its revision.

The rest of this text is for users, and appears in docs/reference/rare-cases.md.

A restore derives the next revision from the clock. If you raise the revision with `/v1/revision` to about `2**47` or more, it is
ahead of the clock, so a restored cluster can reuse revisions in two cases:

- The revision was raised after the backup was made. The restored cluster then starts below the revisions of the old cluster.
- Two different backups are restored, one after the other. In rare cases, the second restored cluster starts below a revision that
  the first restored cluster has used.

In both cases, the operator must raise the revision above the highest revision of the earlier cluster.
Do so after each restore, before clients connect, and make a new backup each time you raise such a revision. `hraft import-etcd`
does not raise the revision that far.

If the revision was lower than `at_least`, the cluster discards its history of changes, and watches end with `compacted`.
"""

from typing import Final

import msgspec
from klein import Klein

from hraft.execution.permissions import ADMIN
from hraft.execution.plans import Plan, Write
from hraft.http.messages import REVISION, Request, Response
from hraft.kv.commands import HIGHEST_RAISED_REVISION, RaiseRevision
from hraft.kv.results import Result, Written
from hraft.web.bodies import json_response
from hraft.web.parameters import Number, QueryParameters, bad
from hraft.web.routing import Endpoint

AT_LEAST: Final = Number("at_least", "the minimum revision after the request", lowest=1, highest=HIGHEST_RAISED_REVISION)
_RAISE: Final = QueryParameters((AT_LEAST,))


class RevisionDocument(msgspec.Struct):
    """The revision of the store."""

    revision: int


class RevisionApi:
    """The endpoint that increases the store's revision."""

    app = Klein()

    @app.route("/v1/revision", methods=["POST"])
    @Endpoint(ADMIN, "Raise the revision", _RAISE, None, {200: RevisionDocument})
    def post(self, request: Request) -> Plan[Response]:
        """Raise the store's revision to `at_least`, unless it is already that high. The request is idempotent."""
        revision = AT_LEAST.of(_RAISE.of(request))
        if revision is None:
            raise bad("pass the revision as ?at_least=")

        def done(result: Result) -> Response:
            assert isinstance(result, Written)
            return json_response(RevisionDocument(result.revision), 200, (REVISION, b"%d" % result.revision))

        return Write(RaiseRevision(revision), done)
