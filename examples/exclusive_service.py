"""`Exclusive` runs a Twisted service on one machine at a time, for as long as it holds a lock.

An `async with` block can't stretch from `startService` to `stopService`, so it goes in a coroutine:

Warning: unfinished work can outlive the lock. Your service's `stopService` must wait for it, as `TimerService` does. Even then,
if the lock is lost, for example in a network outage, the next holder can start before that work ends. `Exclusive` doesn't pass
the lock to your service, so if an overlap would do harm, take the lock in the work itself and protect the resource
(docs/use/locks.md#protecting-a-resource).

If `startService` raises an exception, `Exclusive` calls `stopService`, releases the lock and logs the error. It doesn't try again
until you restart the program. Write your `stopService` so that it also works after an incomplete start.
"""

from twisted.application.service import Service
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hraft import LockLost, OutcomeUnknown, Refused, TwistedClient, Unavailable


class Exclusive(Service):
    """Run `service` on one machine at a time. Give only this object a parent, and not `service`."""

    def __init__(self, lock_name, service):
        self.lock_name = lock_name
        self.service = service
        self.is_cleaning_up = False

    def startService(self):
        super().startService()
        self.task = Deferred.fromCoroutine(self.run())
        self.task.addErrback(lambda failure: failure.trap(CancelledError))
        self.task.addErrback(lambda failure: Logger().failure("the service has failed", failure))

    def stopService(self):
        super().stopService()
        if not self.is_cleaning_up:
            self.task.cancel()
        return self.task  # Twisted waits until the lock is released

    async def run(self):
        async with TwistedClient() as client:
            while self.running:
                try:
                    await self.run_with(client.lock(self.lock_name, ttl_seconds=10))
                except LockLost, OutcomeUnknown, Unavailable:
                    pass  # an outage: wait for the lock again
                except Refused as error:  # for example, the token was revoked
                    Logger().warn("cannot get the lock, trying again: {error}", error=error)
                    await deferLater(reactor, 5)

    async def run_with(self, lock):
        lost = Deferred()
        lock.on_lost(lambda: lost.callback(None))
        async with lock:
            try:
                self.service.startService()  # if this fails, a part of the service may already be running
                await lost
            finally:
                self.is_cleaning_up = True
                await maybeDeferred(self.service.stopService)
                self.is_cleaning_up = False
