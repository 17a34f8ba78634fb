"""The AMP commands between nodes, and their errors (docs/internals/wire-format.md).

The responder of `Hello` is in `hraft.peers.listener`, and the others are in `hraft.peers.connection`.

Raft messages are not commands: they have no response, and `hraft.peers.wire` encodes them.
"""

from typing import Any

import msgspec
from twisted.internet.error import ConnectionLost
from twisted.protocols import amp

from hraft.errors import (
    REQUEST_ERRORS,
    BadMessage,
    ChangeRefused,
    HraftError,
    NodeCopied,
    NodeRemoved,
    NotLeader,
    OutcomeUnknown,
    PeerUnreachable,
    WrongPeer,
)
from hraft.peers import interface
from hraft.peers.wire import BoxCodec

#: The message of the error for a request that the peer does not know.
UNSUPPORTED_REQUEST = "the peer's release of hraft does not support this request"


class Fields(amp.Argument):
    """An AMP argument whose value is a msgspec struct.

    Each field of the struct becomes a separate key in the AMP box. A field may exceed AMP's size limit for values, because
    `BoxCodec` splits it.
    """

    def __init__(self, subject: type[msgspec.Struct]) -> None:
        super().__init__()
        self.codec = BoxCodec(subject)

    def toBox(self, name: bytes, strings: dict[bytes, bytes], objects: dict[str, Any], proto: object) -> None:
        strings.update(self.codec.encode(objects[name.decode()]))

    def fromBox(self, name: bytes, strings: dict[bytes, bytes], objects: dict[str, Any], proto: object) -> None:
        objects[name.decode()] = self.codec.decode(strings)


# --- errors -----------------------------------------------------------------------------------------
# AMP sends an exception as only an error code and a message. The next three classes represent errors that have additional
# attributes, and encode these attributes in the code or the message.


class _LeaderId(Exception):
    """Represents NotLeader on the wire. The message is the leader's id, or empty if the leader is unknown."""


class _RemovalIndex(Exception):
    """Represents NodeRemoved on the wire. The message is the error's `index`."""


class _TemporaryRefusal(Exception):
    """Represents ChangeRefused with `temporary=True` on the wire."""


#: The AMP error code for each exception class, usually the name of the class. AMP uses the first class that matches an exception,
#: so subclasses must come before their base classes.
_ERRORS: dict[type[Exception], bytes] = {
    **{kind: kind.__name__.encode() for kind in reversed(REQUEST_ERRORS) if kind.__init__ is HraftError.__init__},
    BadMessage: b"BadMessage",
    ChangeRefused: b"ChangeRefused",
    _TemporaryRefusal: b"ChangeRefused.temporary",
    _LeaderId: b"NotLeader",
    _RemovalIndex: b"NodeRemoved",
}


def error_to_send(error: HraftError) -> Exception:
    """Return the exception that an AMP responder must raise so that the peer receives `error`.

    If the class of `error` has no AMP error code, the peer receives OutcomeUnknown instead.
    """
    match error:
        case NotLeader():
            return _LeaderId(error.leader_id or "")
        case NodeRemoved():
            return _RemovalIndex(error.index)
        case ChangeRefused(temporary=True):
            return _TemporaryRefusal(str(error))
    return error if type(error) in _ERRORS else amp.UnknownRemoteError(f"{type(error).__name__}: {error}")


def error_received(error: BaseException) -> BaseException:
    """Convert an exception from AMP's `callRemote` to the corresponding hraft error. Return others unchanged."""
    match error:
        case _LeaderId():
            return NotLeader(str(error) or None)
        case _RemovalIndex():
            return NodeRemoved(int(str(error)) if str(error).isdecimal() and len(str(error)) < 20 else 0)
        case _TemporaryRefusal():
            return ChangeRefused(str(error), temporary=True)
        case amp.UnhandledCommand():
            return PeerUnreachable(UNSUPPORTED_REQUEST)
        case amp.UnknownRemoteError():
            return OutcomeUnknown(f"the peer failed to answer: {error.description}")
        case ConnectionLost():
            return OutcomeUnknown(f"the connection was lost before the response arrived: {error.args[0]}")
    return error


# --- commands ---------------------------------------------------------------------------------------


class PeerCommand(amp.Command):
    """The base class of all commands between nodes, which declares their errors. A fatal error closes the connection."""

    errors = _ERRORS
    fatalErrors = {kind: _ERRORS[kind] for kind in (NodeCopied, WrongPeer, _RemovalIndex)}

    @classmethod
    def parseArguments(cls, box: amp.AmpBox, protocol: object) -> Any:
        try:
            return super().parseArguments(box, protocol)
        except KeyError as error:
            reason = f"the argument {error.args[0].decode()!r} is missing"
        except (BadMessage, UnicodeDecodeError, TypeError) as error:  # `amp.Boolean` raises TypeError.
            reason = str(error)
        # Raise the error with its AMP code directly, because AMP looks up `errors` only for exceptions from the responder.
        raise amp.RemoteAmpError(_ERRORS[BadMessage], reason)

    @classmethod
    def parseResponse(cls, box: amp.AmpBox, protocol: object) -> Any:
        try:
            return super().parseResponse(box, protocol)
        except BadMessage as error:
            raise OutcomeUnknown(f"the response cannot be read: {error}") from error


class Hello(PeerCommand):
    """The first command on a connection, sent by the node that dialled.

    `to` is the expected id of the peer, or empty. `is_passive` is true if the process has not voted or acknowledged entries yet.
    """

    arguments = [
        (b"identity", Fields(interface.PeerIdentity)),
        (b"to", amp.Unicode()),
        (b"purpose", amp.Unicode()),
        (b"is_passive", amp.Boolean(optional=True)),
    ]
    response = [(b"identity", Fields(interface.PeerIdentity))]


class Ping(PeerCommand):
    """Check the connection: TCP may take minutes to detect a lost peer."""


class Active(PeerCommand):
    """Report that the sender has started to vote or acknowledge entries.

    Peers use this to detect copies of the sender's data directory (see `hraft.peers.transport`).
    """


class ForwardProposal(PeerCommand):
    """Ask the leader to propose a command."""

    arguments = [(b"request", Fields(interface.ForwardProposal))]
    response = [(b"response", Fields(interface.ForwardedResult))]


class ForwardReadIndex(PeerCommand):
    """Ask the leader for a read index."""

    arguments = [(b"request", Fields(interface.ForwardReadIndex))]
    response = [(b"response", Fields(interface.ReadIndex))]


class ForwardJoin(PeerCommand):
    """Ask the leader to add a node."""

    arguments = [(b"request", Fields(interface.ForwardJoin))]
    response = [(b"response", Fields(interface.JoinOutcome))]


class ForwardChange(PeerCommand):
    """Ask the leader to change a member."""

    arguments = [(b"request", Fields(interface.ForwardChange))]
    response = [(b"response", Fields(interface.ChangeOutcome))]


class ForwardQuestion(PeerCommand):
    """Send a query to the application that runs on top of Raft on the leader."""

    arguments = [(b"request", Fields(interface.ForwardQuestion))]
    response = [(b"response", Fields(interface.QuestionAnswer))]


class CompareState(PeerCommand):
    """Ask a member for the hash of its state."""

    arguments = [(b"request", Fields(interface.CompareState))]
    response = [(b"response", Fields(interface.StateHash))]


class ShareView(PeerCommand):
    """Exchange the status of members with the leader."""

    arguments = [(b"request", Fields(interface.ShareView))]
    response = [(b"response", Fields(interface.ClusterView))]


class ShareSightings(PeerCommand):
    """Report nodes of other clusters to a member, and ask whether the cluster has begun to serve clients."""

    arguments = [(b"request", Fields(interface.ShareSightings))]
    response = [(b"response", Fields(interface.ServingState))]


#: All commands, by name. Each `PeerRequest` is sent as the command that has the same class name.
COMMANDS = {command.__name__: command for command in PeerCommand.__subclasses__()}
