"""From an Authorization header to a user: right, wrong, often, at once, and while users change."""

from base64 import b64encode
from typing import Any

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock
from twisted.logger import LogEvent, globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraft.auth.logins import (
    FAILED_LOGIN_LOG_SECONDS,
    FAILED_LOGIN_OF_USER_SECONDS,
    FAILED_LOGINS_OF_ADDRESS_COUNT,
    FAILED_LOGINS_OF_USER_COUNT,
    LOGINS_WAITING_COUNT,
    LOGINS_WAITING_PER_CLIENT_COUNT,
    Logins,
)
from hraft.auth.users import hash_password, hash_token
from hraft.errors import LoginNeeded, LoginsBusy, TooManyLogins
from hraft.kv.users import User
from tests.support.manual_thread import ManualThread

pytestmark = pytest.mark.integration

ADA = User("ada", "admin", hash_password(b"sesame:x", log_n=10), (hash_token("token-1"), hash_token("token-2")))
BOB = User("bob", "read", tokens=(hash_token("token-3"),))


def basic(user: str, password: str) -> bytes:
    return b"Basic " + b64encode(f"{user}:{password}".encode())


RIGHT = basic("ada", "sesame:x")


class LoginTests(SynchronousTestCase):
    """Logins at a single node."""

    def setUp(self) -> None:
        self.clock, self.thread = Clock(), ManualThread()
        self.logins = Logins({"ada": ADA, "bob": BOB}, self.thread, self.clock.seconds)
        self.told: list[LogEvent] = []
        globalLogPublisher.addObserver(self.told.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.told.append)

    def ask(self, header: bytes | None, address: str = "192.0.2.1") -> User | str:
        """The user, or the name of the error."""
        outcome: list[Any] = []
        asked = maybeDeferred(self.logins.user_of, header, address)
        self.thread.work()
        asked.addBoth(outcome.append)
        [found] = outcome
        return type(found.value).__name__ if isinstance(found, Failure) else found

    def test_passwords_and_tokens(self) -> None:
        """Both identify the user. A password may contain colons, and the name of the scheme is case-insensitive."""
        for header in (RIGHT, RIGHT.replace(b"Basic", b"bAsIc"), b"Bearer token-1", b"bearer  token-2 "):
            self.assertEqual(ADA, self.ask(header), header)
        self.assertEqual(BOB, self.ask(b"Bearer token-3"))

    def test_wrong_credentials_are_refused(self) -> None:
        """No header, half of one, another's secret, a hash in the place of what it was made of."""
        wrong = (
            *(None, b"", b"Basic", b"Bearer ", b"Basic !", b"Basic " + b64encode(b"ada"), b"Digest x", b"sesame:x"),
            *(basic("ada", "wrong"), basic("bob", "token-3"), basic("bob", ""), basic("nobody", "x"), b"Bearer token-4"),
            *(b"Bearer " + ADA.tokens[0].encode(), b"Bearer \xff", b"Basic " + b64encode(b"\xff:\xff"), b"x" * 5000),
        )
        for number, header in enumerate(wrong):
            expected = "LoginMissing" if header is None else "LoginNeeded"
            self.assertEqual(expected, self.ask(header, f"192.0.2.{number}"), header)

    def test_unknown_user_takes_as_long_as_a_known_one(self) -> None:
        """The response time must not reveal which users exist, so each attempt costs one hash."""
        for name in ("ada", "bob", "nobody"):
            self.logins.user_of(basic(name, "wrong"), "192.0.2.1").addErrback(lambda _: None)  # type: ignore[union-attr]
        self.assertEqual(3, self.thread.work())

    def test_a_correct_password_is_hashed_once(self) -> None:
        """A successful login is cached, and concurrent logins with the same password share one hash."""
        asked = [self.logins.user_of(RIGHT, "192.0.2.1") for _ in range(20)]
        self.assertEqual(1, self.thread.work())
        self.assertEqual([ADA] * 20, [self.successResultOf(each) for each in asked])  # type: ignore[arg-type]
        self.assertIs(ADA, self.logins.user_of(RIGHT, "192.0.2.9"))
        self.assertEqual(0, self.thread.work())

    def test_closed_connection_does_not_cancel_other_logins(self) -> None:
        """One of the clients that wait for the same hash disconnects. The others get the result."""
        first, second = self.logins.user_of(RIGHT, "a"), self.logins.user_of(RIGHT, "a")
        first.addErrback(lambda _: None).cancel()  # type: ignore[union-attr]
        self.thread.work()
        self.assertEqual(ADA, self.successResultOf(second))  # type: ignore[arg-type]

    @pytest.mark.scenario("O21")
    def test_o21_users_change(self) -> None:
        """After a user is removed or gets a new password, the old credentials fail, even if they are cached or being checked."""
        self.ask(RIGHT)
        waiting = self.logins.user_of(basic("ada", "sesame:x").replace(b"Basic", b"basic"), "a")
        self.logins.replace({"ada": User("ada", "read", hash_password(b"other", log_n=10))})
        self.thread.work()
        self.thread.work()
        self.failureResultOf(waiting, LoginNeeded)  # type: ignore[arg-type]
        self.assertEqual(["LoginNeeded"] * 2, [self.ask(RIGHT), self.ask(b"Bearer token-1")])
        found = self.ask(basic("ada", "other"))
        self.assertEqual("read", found.role if isinstance(found, User) else found)

    def test_a_right_password_stays_right_while_its_user_changes(self) -> None:
        """Its tokens are revoked and renewed, for example. A 401 would be final for the client."""
        waiting: Any = self.logins.user_of(RIGHT, "a")
        for tokens in ((), (hash_token("new"),)):
            changed = User("ada", "write", ADA.password, tokens)
            self.logins.replace({"ada": changed})
        self.assertEqual(1, self.thread.work())
        self.assertEqual(changed, self.successResultOf(waiting))

    @pytest.mark.scenario("O20")
    def test_o20_failed_logins_are_limited(self) -> None:
        """One address may try one user ten times, then now and then; the secret is not even looked at."""
        for number in range(FAILED_LOGINS_OF_USER_COUNT):
            self.assertEqual("LoginNeeded", self.ask(basic("ada", str(number))))
        with self.assertRaises(TooManyLogins) as caught:
            self.logins.user_of(RIGHT, "192.0.2.1")
        self.assertEqual((0, FAILED_LOGIN_OF_USER_SECONDS), (self.thread.work(), caught.exception.seconds))
        self.clock.advance(FAILED_LOGIN_OF_USER_SECONDS)
        self.assertEqual(ADA, self.ask(RIGHT))

    @pytest.mark.scenario("O20")
    def test_o20_failed_logins_do_not_lock_out_others(self) -> None:
        """Neither the same user elsewhere, nor who was known before, nor another user at the same address."""
        self.assertEqual(BOB, self.ask(b"Bearer token-3"))
        for number in range(30):
            self.ask(basic("ada", str(number)))
        self.assertEqual("TooManyLogins", self.ask(RIGHT))
        self.assertEqual(BOB, self.ask(b"Bearer token-3"))
        self.assertEqual(ADA, self.ask(b"Bearer token-1"))
        self.assertEqual(ADA, self.ask(RIGHT, "192.0.2.2"))

    @pytest.mark.scenario("O20")
    def test_o20_old_token_does_not_lock_out_its_user(self) -> None:
        """A program goes on asking with a token that was taken away; others have its address, as behind a proxy."""
        for _ in range(FAILED_LOGINS_OF_ADDRESS_COUNT + 1):
            self.assertEqual("LoginNeeded", self.ask(b"Bearer token-4"))
        self.assertEqual([BOB, ADA], [self.ask(b"Bearer token-3"), self.ask(RIGHT)])
        self.assertEqual(1, len(self.told))

    def test_failures_are_logged_once_a_minute(self) -> None:
        """Also if several programs begin at the same time, as after a restart of the node."""
        for count in (1, 2):
            waiting = [self.logins.user_of(basic("ada", f"{count} {number}"), "192.0.2.1") for number in range(3)]
            self.thread.work()
            for each in waiting:
                self.failureResultOf(each, LoginNeeded)  # type: ignore[arg-type]
            self.assertEqual(count, len(self.told))
            self.clock.advance(FAILED_LOGIN_LOG_SECONDS)

    @pytest.mark.scenario("O20")
    def test_o20_old_password_does_not_lock_out_its_user(self) -> None:
        """Programs behind one address go on with passwords that were changed. Each counts once, and is hashed once."""
        for _ in range(FAILED_LOGINS_OF_ADDRESS_COUNT):
            for password in ("old", "older"):
                self.assertEqual("LoginNeeded", self.ask(basic("ada", password)))
        self.assertEqual(ADA, self.ask(RIGHT))
        waiting = self.logins.user_of(basic("ada", "old"), "192.0.2.2")
        self.assertEqual(1, self.thread.work(), "another client must not learn which passwords were tried")
        self.failureResultOf(waiting, LoginNeeded)  # type: ignore[arg-type]

    @pytest.mark.scenario("O20", "O21")
    def test_o20_a_password_can_become_right(self) -> None:
        """Also while it is compared with the old hash."""
        self.assertEqual("LoginNeeded", self.ask(basic("ada", "new")))
        waiting = self.logins.user_of(basic("ada", "newer"), "192.0.2.1")
        for password in ("newer", "new"):
            self.logins.replace({"ada": User("ada", "admin", hash_password(password.encode(), log_n=10))})
            self.thread.work()
            self.assertIsInstance(self.ask(basic("ada", password)), User)
        self.assertIsInstance(self.successResultOf(waiting), User)  # type: ignore[arg-type]

    def test_unchanged_users_stay_in_the_cache(self) -> None:
        """When another user changes, at an address that has to wait."""
        self.ask(RIGHT)
        for number in range(FAILED_LOGINS_OF_USER_COUNT):
            self.ask(basic("ada", str(number)))
        self.logins.replace({"ada": User(ADA.name, ADA.role, ADA.password, ADA.tokens)})
        self.assertEqual([ADA, "LoginNeeded"], [self.ask(RIGHT), self.ask(b"Bearer token-3")])

    def test_one_address_and_many_names(self) -> None:
        """Failures are also limited per address, or an attacker could try many users. An IPv6 /64 counts as one address."""
        for number in range(FAILED_LOGINS_OF_ADDRESS_COUNT):
            self.assertEqual("LoginNeeded", self.ask(basic(f"u{number}", "x"), f"2001:db8::{number:x}"))
        self.assertEqual("TooManyLogins", self.ask(RIGHT, "2001:db8::ffff"))
        self.assertEqual(ADA, self.ask(RIGHT, "2001:db8:0:1::1"))

    @pytest.mark.scenario("O20")
    def test_o20_a_correct_login_in_a_flood_of_guesses(self) -> None:
        """Many addresses guess without a pause, so that there is never a place left for one more password."""
        guessers = [f"10.0.{number // 200}.{number % 200}" for number in range(3 * LOGINS_WAITING_COUNT)]
        for address in guessers:
            self.assertEqual("LoginNeeded", self.ask(basic("ada", "x"), address))
        waiting = []
        for address in guessers[:LOGINS_WAITING_COUNT]:
            waiting.append(self.logins.user_of(basic("ada", f"y{address}"), address))
        self.assertRaises(LoginsBusy, self.logins.user_of, basic("ada", "z"), guessers[-1])
        correct = self.logins.user_of(RIGHT, "192.0.2.1")
        self.failureResultOf(waiting.pop(), LoginsBusy)  # type: ignore[arg-type]
        function, arguments, answer = self.thread.jobs.pop(0)
        answer.callback(function(*arguments))
        self.assertEqual(ADA, self.successResultOf(correct))  # type: ignore[arg-type]
        self.thread.work()
        for each in waiting:
            self.failureResultOf(each, LoginNeeded)  # type: ignore[arg-type]

    def test_a_long_flood_does_not_lock_out_another_address(self) -> None:
        """Each guessing address has its turn so rarely that it never has to wait. It still comes after a clean one."""
        guessers = [f"10.0.0.{number}" for number in range(90)]
        for address in guessers:
            self.ask(basic("ada", "x"), address)
        self.clock.advance(60)
        for address in guessers:
            maybeDeferred(self.logins.user_of, basic("ada", f"y{address}"), address).addErrback(lambda _: None)
        headers = [RIGHT.replace(b" ", b" " * count) for count in range(1, 7)]
        correct = [maybeDeferred(self.logins.user_of, header, "192.0.2.1") for header in headers]
        self.thread.work()
        self.assertEqual([ADA] * 6, [self.successResultOf(each) for each in correct])

    @pytest.mark.scenario("O20")
    def test_o20_tokens_do_not_wait_for_passwords(self) -> None:
        """They are not hashed in the thread, so they need no place in the queue."""
        for number in range(LOGINS_WAITING_COUNT):
            self.logins.user_of(basic("x", f"y{number}"), f"b{number}").addErrback(lambda _: None)  # type: ignore[union-attr]
        self.assertEqual(BOB, self.successResultOf(self.logins.user_of(b"Bearer token-3", "c")))  # type: ignore[arg-type]

    def test_right_ones_are_no_failures(self) -> None:
        """Many successful logins from one address are not throttled, although each one counts while it is being checked."""
        for number in range(200):
            self.assertEqual(ADA, self.ask(RIGHT.replace(b"Basic ", b"Basic" + b" " * (number + 1))))

    def test_few_hashes_at_once(self) -> None:
        """Each takes 16 MiB and 50 ms: one client gets a few, and all together a bounded number."""
        waiting = [self.logins.user_of(basic("x", str(n)), "a") for n in range(LOGINS_WAITING_PER_CLIENT_COUNT)]
        self.assertRaises(LoginsBusy, self.logins.user_of, RIGHT, "a")
        for number in range(LOGINS_WAITING_COUNT - len(waiting)):
            waiting.append(self.logins.user_of(basic("x", "y" * number), f"b{number}"))
        self.assertRaises(LoginsBusy, self.logins.user_of, RIGHT, "c")
        self.assertEqual(LOGINS_WAITING_COUNT, self.thread.work())
        for each in waiting:
            self.failureResultOf(each, LoginNeeded)  # type: ignore[arg-type]
        self.assertEqual(ADA, self.ask(RIGHT, "c"))

    @pytest.mark.scenario("O11")
    def test_o11_nothing_secret_is_logged(self) -> None:
        """This includes a password that was typed in place of the user name."""
        wrong = (basic("hunter22", "sesame:y"), basic("ada", "hunter22"), b"Bearer hunter22", RIGHT, b"Basic hunter22")
        for number, header in enumerate(wrong):
            self.ask(header, f"192.0.2.{number}")
        said = repr([{**event, "log_logger": None} for event in self.told])
        self.assertIn("'ada'", said)
        for secret in ("hunter22", "sesame", b64encode(b"hunter22").decode()[:8]):
            self.assertNotIn(secret, said)

    def test_a_thread_that_fails(self) -> None:
        """If hashing fails, the login is neither accepted nor rejected, and the client is told to retry."""
        self.logins = Logins({"ada": ADA}, lambda *_: maybeDeferred(_broken), self.clock.seconds)
        self.assertEqual("LoginsBusy", self.ask(RIGHT))
        self.assertEqual(1, len(self.flushLoggedErrors(RuntimeError)))


def _broken() -> None:
    raise RuntimeError("no more threads")
