"""Who uses a lock object: one thread or task at a time, which is decided without a lock that an interruption could leave held."""

from __future__ import annotations

from contextvars import ContextVar, Token

from hraft.client.routing.scope import Scope


class User:
    """A thread, a greenlet, a task of asyncio or a coroutine of Twisted. Each of these has its own context variables."""

    _token: Token[User]

    def __init__(self, creator: object) -> None:
        self.name = object()
        #: The name of the user whose task has started this one, as `asyncio.wait_for` does.
        self.creator = creator
        #: The acquisition or the block because of which this user was just refused.
        self.refused_for: Scope | None = None

    def works_for(self, other: User | None) -> bool:
        return other is not None and other.name in (self.name, self.creator)

    def delegate(self) -> None:
        """Let the calling thread work for this user, as a task does that the user has started."""
        _user.set(self)

    @staticmethod
    def present() -> User:
        """Return the user that calls this."""
        user = _user.get(None) or User(None)
        try:
            _user.reset(user._token)  # This fails in a context that has only inherited the variable.
        except (AttributeError, ValueError, RuntimeError) as error:
            if error.__traceback__ and error.__traceback__.tb_next:  # Only an exception of a signal handler has another frame.
                raise
            user = User(user.name)
        user._token = _user.set(user)
        return user


_user: ContextVar[User] = ContextVar("hraft user")


class Claims:
    """Of all who ask, the first one has the claim until its scope ends."""

    def __init__(self) -> None:
        self._claims: dict[Scope, User] = {}

    @property
    def first(self) -> tuple[Scope, User] | tuple[None, None]:
        """Who has the claim."""
        for scope, user in self._claims.copy().items():
            if scope.reason is None:
                return scope, user
            self._claims.pop(scope, None)
        return None, None

    def take(self, scope: Scope, user: User) -> bool:
        """Return whether the scope has got the claim. Raises the reason of a scope that has ended."""
        self._claims[scope] = user
        if self.first[0] is scope:
            return True
        self._claims.pop(scope, None)
        scope.check()
        return False
