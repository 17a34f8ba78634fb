"""What the program does in each case, and what must be true afterwards.

A coroutine function gets a client that has made a call. Afterwards, that client is closed, and must leave nothing behind.
A plain function runs its own event loops. In each case, the program must end.
"""

import asyncio
import gc
import inspect
import os
import sys
from contextlib import suppress

import hraft
from tests.support.contacts.hosts import HOSTS, done, run_blocking
from tests.support.contacts.own_files import OwnFiles
from tests.support.contacts.stage import DESCRIPTORS_COUNT, note, sockets_count, threads_count
from tests.support.contacts.subjects import Lock, Mirror, Observer

TURNS_COUNT = 6
#: Idle connections and threads that a client may keep, however many objects it has had.
SPARE_COUNT = 2
#: What "much later" means for a child, whose mirrors may take a second to connect.
MUCH_LATER_SECONDS = 4.0


class Deliberate(Exception):
    """An error of the program, which the client may log."""


async def call(stage) -> None:
    note("step: a call returns")
    await done(stage.client.put(f"{stage.name}-call", "made"))


async def close(stage) -> None:
    note("step: close returns")
    await done(stage.client.close())


async def check_fully(subject, thing=None) -> None:
    gc.collect()
    await subject.check_works(thing)
    await subject.check_last(thing)


def play(stage, subject, story, arguments) -> None:
    """Run a story in its host."""

    async def with_client():
        stage.count_resources()
        stage.client = stage.host.client()
        await call(stage)
        await story(stage, subject, *arguments)
        if stage.client is not None:
            await close(stage)
            await stage.check_resources()

    if inspect.iscoroutinefunction(story):
        stage.host.run(with_client)
        return
    stage.count_resources()
    stage.client = stage.host.client()
    story(stage, subject, *arguments)
    run_blocking(stage.check_resources(HOSTS["blocking"].pause))


# --- references --------------------------------------------------------------------------------------


async def goes_on_when_dropped(stage, subject):
    await subject.started()
    await check_fully(subject)


async def _leaves_nothing(stage, turn):
    sockets_limit = sockets_count() + SPARE_COUNT
    threads_limit = threads_count() + SPARE_COUNT
    for _ in range(TURNS_COUNT):
        await turn()
    await stage.until(lambda: sockets_count() <= sockets_limit, "the connections of dropped objects are closed")
    await stage.until(lambda: threads_count() <= threads_limit, "the threads of dropped objects end")


async def is_closed_when_dropped(stage, subject):
    async def turn():
        await subject.check_works(await subject.started())

    await _leaves_nothing(stage, turn)


async def is_closed_after_a_break(stage, subject):
    async def turn():
        thing = await subject.create()
        subject.provoke()
        await stage.host.first(thing)

    await _leaves_nothing(stage, turn)


async def ends_with_its_stack(stage, subject):
    thing = await subject.create()
    stack = stage.host.stack()
    subject.entered(await stage.host.push(stack, thing))
    stack = stack.pop_all()
    gc.collect()
    await subject.check_works(thing)
    await stage.host.leave(stack)
    await subject.check_ended(thing)


async def outlives_its_stack(stage, subject, how):
    """The program keeps only the result of entering, which is a fence for a lock."""

    async def enter():
        if how != "pop_all":
            return await stage.host.push(stage.host.stack(), await subject.create())
        async with stage.host.block(stage.host.stack()) as stack:
            result = await stage.host.push(stack, await subject.create())
            stack.pop_all()
        return result

    result = await enter()
    if how == "dropped with its result":
        result = None
    await check_fully(subject, None if subject.is_holder else result)


async def works_through_a_part(stage, subject):
    part = subject.part(await subject.started())
    gc.collect()
    if isinstance(subject, Mirror):
        number = subject.provoke()
        await stage.until(lambda: str(number) == part(subject.key).text, "the mirror has a change")
    else:
        await check_fully(subject, None if subject.is_holder else part)


async def outlives_the_reference_to_its_client(stage, subject):
    """The program then ends without closing anything."""
    thing = await subject.started()
    stage.client = None
    await check_fully(subject, thing)


def works_in_a_second_run(stage, subject, state):
    async def first():
        await call(stage)
        return await (subject.started() if state == "started" else subject.create())

    async def second():
        await call(stage)
        if state == "created":
            await subject.start(thing)
        await check_fully(subject, thing)
        await close(stage)

    thing = asyncio.run(first())
    asyncio.run(second())


# --- forks -------------------------------------------------------------------------------------------


async def keeps_on_lost_in_a_child(stage, subject, when):
    async def child():
        if "after" in when:
            thing.on_lost(subject.callback)
        await subject.start(thing)
        await subject.check_last(thing)
        if when == "before and after":
            await stage.until(lambda: earlier_calls, "the callback from before the fork is called")

    earlier_calls = []
    thing = subject.bare()
    if when == "before and after":
        thing.on_lost(lambda: earlier_calls.append(None))
    elif when != "after":
        thing.on_lost(subject.callback)
    if when == "before a first use":
        await subject.start(thing)
        await subject.end(thing)
    await stage.in_child(child)
    assert [] == subject.calls + earlier_calls, "the parent has heard of the child's loss"


async def _give_back_in_child(stage, subject, thing):
    await call(stage)
    if hasattr(thing, "on_lost"):
        assert not subject.is_held(thing), "the child claims to hold what the parent holds"
    with suppress(hraft.LockLost):
        await subject.end(thing)
    assert [] == subject.calls, "on_lost was called in the child"


async def stays_with_the_parent(stage, subject):
    thing = await subject.started()
    await stage.in_child(lambda: _give_back_in_child(stage, subject, thing))
    await check_fully(subject, thing)


async def works_in_child_and_parent(stage, subject):
    thing = await subject.started()
    await stage.in_child(lambda: subject.check_works(thing))
    await subject.check_works(thing)


async def stays_closed_in_a_child(stage, subject):
    thing = await subject.started()
    await subject.end(thing)
    await stage.in_child(lambda: subject.check_ended(thing))


async def calls_a_worker_that_never_reads(stage, subject, reference, worker):
    """The worker makes no call of hraft at all."""
    kept = [await subject.started()]
    if reference == "dropped":
        kept.clear()
        gc.collect()
    if worker == "child":
        await stage.in_child(subject.check_works)
    else:
        await stage.in_child(lambda: stage.in_child(subject.check_works))


async def is_current_at_a_late_first_read(stage, subject):
    async def child():
        number = subject.provoke()
        await stage.host.pause(MUCH_LATER_SECONDS)
        assert number == subject.read(thing), "the first read in the child is old"

    thing = await subject.started()
    await stage.in_child(child)


def survives_a_fork_between_runs(stage, subject):
    async def in_child():
        if subject.is_holder:
            await _give_back_in_child(stage, subject, thing)
        else:
            await call(stage)
            await subject.check_works(await subject.started())
        await close(stage)

    async def in_parent():
        await call(stage)
        await stage.wait_for(child)
        await check_fully(subject, thing)
        await close(stage)

    thing = asyncio.run(subject.started())
    child = stage.fork()
    if not child:
        asyncio.run(in_child())
        sys.exit()
    asyncio.run(in_parent())


def keeps_on_lost_in_the_run_of_a_child(stage, subject):
    async def first():
        await call(stage)
        return await subject.create()

    async def in_child():
        await subject.start(thing)
        await check_fully(subject, thing)
        await close(stage)

    async def in_parent():
        await stage.wait_for(child)
        await close(stage)

    thing = asyncio.run(first())
    child = stage.fork()
    if not child:
        asyncio.run(in_child())
        sys.exit()
    asyncio.run(in_parent())


async def leaves_descriptors_alone(stage, subject, moment, kind):
    """The program closes all descriptors, as a daemon does, and its next files get their numbers."""

    async def use_in_child():
        nonlocal thing
        if subject.is_holder or isinstance(subject, Observer):  # These are not inherited.
            subject.name += "-child"
            inherited.append(thing)
            thing = await subject.started()

    async def detach():
        nonlocal thing
        if moment == "when the child has connected":
            await use_in_child()
            await call(stage)
        if moment != "after a fork" and not subject.is_holder:
            # No client can be safe between two system calls. The last change comes through a connection that then rests.
            await subject.check_works(thing)
            await subject.check_works(thing)
        stage.counts_descriptors = False
        with subject.between_file_writes():
            os.closerange(3, DESCRIPTORS_COUNT)
            files = OwnFiles(kind, stage.folder / stage.name)
        files.write()
        try:
            if moment == "after a fork":
                await use_in_child()
            await subject.check_works(thing)
            files.write()
            await call(stage)
            await subject.end(thing)
            await close(stage)
            await stage.check_resources()
            thing = None
            inherited.clear()
            stage.client = stage.host.client()
            gc.collect()
        finally:
            files.check()  # Damage to the files explains any other failure.

    inherited = []
    thing = await subject.started()
    if moment == "without a fork":
        await detach()
    else:
        await stage.in_child(detach)


# --- callbacks ---------------------------------------------------------------------------------------


class Callback:
    """Runs `work` at the first call, and records how that has ended."""

    def __init__(self, stage, subject, work, form: str = "async def") -> None:
        async def coroutine_function(*_):
            self.calls_count += 1
            if self.calls_count > 1:
                return
            try:
                await work()
            except BaseException as error:
                self._error = error
                if not isinstance(error, Exception):
                    raise
            finally:
                self._has_ended = True

        self._stage = stage
        self._error = None
        self._has_ended = False
        self.calls_count = 0
        if form == "async def":
            subject.callback = coroutine_function
        elif stage.host.is_blocking:
            subject.callback = lambda *_: run_blocking(coroutine_function())
        else:
            subject.callback = lambda *_: coroutine_function()

    async def check_begins(self) -> None:
        await self._stage.until(lambda: self.calls_count, "the callback is called")

    async def check_succeeds(self) -> None:
        await self._stage.until(lambda: self._has_ended, "the callback ends")
        assert self._error is None, f"the callback was ended by {self._error!r}"


async def _provoked(subject):
    thing = await subject.started()
    subject.provoke()
    return thing


async def callback_outlasts_close(stage, subject, form):
    async def work():
        while not is_closed:
            await stage.host.pause(0.1)

    is_closed = False
    callback = Callback(stage, subject, work, form)
    await _provoked(subject)
    await callback.check_begins()
    await close(stage)
    is_closed = True
    await callback.check_succeeds()


async def callback_raises(stage, subject, form):
    def function(*arguments):
        subject.calls.append(arguments)
        raise Deliberate

    async def coroutine_function(*arguments):
        function(*arguments)

    later_calls = []
    subject.callback = function if form == "def" else coroutine_function
    thing = await subject.started()
    if subject.is_holder:
        thing.on_lost(lambda: later_calls.append(None))
        await subject.check_last(thing)
        await stage.until(lambda: later_calls, "the next callback is called")
    else:
        await subject.check_works(thing)
        await subject.check_works(thing)
    await call(stage)


async def callback_closes_the_client(stage, subject, form):
    callback = Callback(stage, subject, lambda: close(stage), form)
    await _provoked(subject)
    await callback.check_succeeds()
    with suppress(hraft.Closed):
        await call(stage)
        raise AssertionError("the closed client has made a call")


async def _work_in_blocks(stage, subject, wait):
    """The main task of a usual program."""
    async with stage.host.block(stage.client):
        thing = await subject.create()
        if subject.has_block:
            async with stage.host.block(thing):
                subject.provoke()
                await wait()
        else:
            await subject.start(thing)
            subject.provoke()
            await wait()


async def callback_waits_for_the_closing_task(stage, subject):
    async def work():
        await stage.until(lambda: stops, "the task has started")
        await stops[0]()

    stops = []
    callback = Callback(stage, subject, work)
    stops.append(stage.host.spawn(lambda wait: _work_in_blocks(stage, subject, wait)))
    await callback.check_succeeds()


async def callback_shuts_down(stage, subject):
    """The callback is the usual shutdown function of asyncio."""

    async def shut_down():
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    callback = Callback(stage, subject, shut_down)
    work = _work_in_blocks(stage, subject, asyncio.Event().wait)
    note("step: the main task ends")
    if stage.host is HOSTS["asyncio"]:
        with suppress(asyncio.CancelledError):
            await work
        stage.client = None  # The callback waits for this task, so nothing more can be checked.
    else:
        task = asyncio.ensure_future(work)
        await callback.check_succeeds()
        assert task.cancelled(), f"the main task was not cancelled: {task!r}"


async def callback_cancels_other_tasks(stage, subject, form):
    """The program goes on, so it must keep another lock, and hear of its loss."""

    def function(*_):
        if not calls:
            for task in asyncio.all_tasks() - {main, asyncio.current_task()}:
                task.cancel()
        calls.append(None)

    async def coroutine_function(*_):
        function()

    calls = []
    main = asyncio.current_task()
    other = Lock(stage)
    other.name += "-other"
    lock = await other.started()
    subject.callback = function if form == "def" else coroutine_function
    await _provoked(subject)
    await stage.until(lambda: calls, "the callback is called")
    await check_fully(other, lock)


async def callback_awaits(stage, subject, what):
    async def a_future():
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        loop.call_later(0.01, future.set_result, "result")
        assert "result" == await future
        await asyncio.sleep(0)

    async def a_deferred():
        from twisted.internet import reactor, task

        assert "result" == await task.deferLater(reactor, 0.01, lambda: "result")

    async def a_failing_deferred():
        from twisted.internet import reactor, task

        with suppress(ZeroDivisionError):
            await task.deferLater(reactor, 0.01, lambda: 1 / 0)
            raise AssertionError("the failure was lost")

    async def a_timeout():
        """It expires while the callback waits for a future, and then for a call of hraft."""
        async with stage.client.watch(f"{stage.name}-silent") as watch:
            for wait in (asyncio.Event().wait, lambda: anext(watch)):
                with suppress(TimeoutError):
                    async with asyncio.timeout(0.01):
                        await wait()
                    raise AssertionError("the wait has ended without its timeout")

    async def all_in_turn():
        for step in (a_future, a_deferred, steps["a call"], a_failing_deferred, a_future):
            await step()

    steps = {
        "a call": lambda: call(stage),
        "a future": a_future,
        "a Deferred": a_deferred,
        "a failing Deferred": a_failing_deferred,
        "a timeout": a_timeout,
        "all in turn": all_in_turn,
    }
    callback = Callback(stage, subject, steps[what])
    await _provoked(subject)
    await callback.check_succeeds()
