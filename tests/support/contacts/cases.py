"""The matrix of the judge: driver, subject and story."""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

BLOCKING = ("blocking",)
ASYNCIO = ("asyncio",)
WITH_ASYNCIO = ("asyncio", "twisted on asyncio")
WITH_REACTOR = ("twisted", "twisted on asyncio")
WITH_LOOP = ("asyncio", *WITH_REACTOR)
DRIVERS = (*BLOCKING, *WITH_LOOP)

LOCKS = ("lock", "election")
HOLDERS = ("lease", *LOCKS, "job")
CALLING_MIRRORS = ("mirror with on_change", "typed mirror with on_change")
SILENT_MIRRORS = ("mirror", "typed mirror")
MIRRORS = (*SILENT_MIRRORS, *CALLING_MIRRORS, "mirror with cache")
SUBJECTS = (*HOLDERS, "watch", "observer", *MIRRORS)
WITH_BLOCK = tuple(subject for subject in SUBJECTS if subject != "election")
WITH_CALLBACK = ("lease", *LOCKS, *CALLING_MIRRORS)
#: One subject with `on_lost`, and one with `on_change`.
EACH_CALLBACK = ("lock", "mirror with on_change")
#: A program can notice these without a reference.
NOTICEABLE = (*HOLDERS, *CALLING_MIRRORS, "mirror with cache")
UNNOTICEABLE = ("watch", "observer", *SILENT_MIRRORS)

FUNCTIONS = ("def", "async def")
MOMENTS = ("after a fork", "when the child has connected", "without a fork")


class Case(NamedTuple):
    """`story` is the name of a function in `stories`, which gets the `arguments`."""

    driver: str
    subject: str
    story: str
    arguments: tuple[str, ...] = ()
    has_tls: bool = False

    def __str__(self) -> str:
        details = [self.story.replace("_", " "), *self.arguments]
        if self.has_tls:
            details.append("TLS")
        return f"{self.driver}: {self.subject}: {', '.join(details)}"


def each(drivers, subjects, story: str, *choices, has_tls: bool = False) -> Iterator[Case]:
    """Return a case for each driver, each subject, and each combination of arguments."""
    for driver, subject, arguments in product(drivers, subjects, product(*choices)):
        yield Case(driver, subject, story, arguments, has_tls)


CASES = [
    # References.
    *each(DRIVERS, NOTICEABLE, "goes_on_when_dropped"),
    *each(DRIVERS, UNNOTICEABLE, "is_closed_when_dropped"),
    *each(DRIVERS, ["watch", "observer"], "is_closed_after_a_break"),
    *each(DRIVERS, WITH_BLOCK, "ends_with_its_stack"),
    *each(DRIVERS, WITH_BLOCK, "outlives_its_stack", ["dropped"]),
    *each(DRIVERS, ["lease", "mirror with on_change", "mirror with cache"], "outlives_its_stack", ["dropped with its result"]),
    *each(DRIVERS, ["lease", "lock", "job"], "outlives_its_stack", ["pop_all"]),
    *each(DRIVERS, ["lock", "election", "watch", "observer", "mirror"], "works_through_a_part"),
    *each(DRIVERS, ["lock", "watch", "typed mirror", "mirror with on_change"], "outlives_the_reference_to_its_client"),
    *each(ASYNCIO, SUBJECTS, "works_in_a_second_run", ["started", "created"]),
    # Forks.
    *each(BLOCKING, LOCKS, "keeps_on_lost_in_a_child", ["before", "after", "before and after", "before a first use"]),
    *each(BLOCKING, HOLDERS, "stays_with_the_parent"),
    *each(BLOCKING, ["watch", *MIRRORS], "works_in_child_and_parent"),
    *each(BLOCKING, ["watch", *MIRRORS], "stays_closed_in_a_child"),
    *each(BLOCKING, CALLING_MIRRORS, "calls_a_worker_that_never_reads", ["kept", "dropped"], ["child", "grandchild"]),
    *each(BLOCKING, SILENT_MIRRORS, "is_current_at_a_late_first_read"),
    *each(ASYNCIO, SUBJECTS, "survives_a_fork_between_runs"),
    *each(ASYNCIO, LOCKS, "keeps_on_lost_in_the_run_of_a_child"),
    # Descriptors.
    *each(BLOCKING, [*EACH_CALLBACK, "watch", "typed mirror"], "leaves_descriptors_alone", MOMENTS, ["files", "pipes"]),
    *each(BLOCKING, SUBJECTS, "leaves_descriptors_alone", MOMENTS, ["sockets"]),
    *each(BLOCKING, [*EACH_CALLBACK, "watch"], "leaves_descriptors_alone", MOMENTS, ["files", "sockets"], has_tls=True),
    # Callbacks.
    *each(DRIVERS, WITH_CALLBACK, "callback_outlasts_close", ["async def"]),
    *each(BLOCKING, WITH_CALLBACK, "callback_outlasts_close", ["def"]),
    *each(DRIVERS, EACH_CALLBACK, "callback_raises", FUNCTIONS),
    *each(DRIVERS, EACH_CALLBACK, "callback_closes_the_client", FUNCTIONS),
    *each(DRIVERS, WITH_CALLBACK, "callback_waits_for_the_closing_task"),
    *each(WITH_ASYNCIO, WITH_CALLBACK, "callback_shuts_down"),
    *each(WITH_ASYNCIO, EACH_CALLBACK, "callback_cancels_other_tasks", FUNCTIONS),
    *each(DRIVERS, EACH_CALLBACK, "callback_awaits", ["a call"]),
    *each(WITH_ASYNCIO, EACH_CALLBACK, "callback_awaits", ["a future", "a timeout"]),
    *each(WITH_REACTOR, EACH_CALLBACK, "callback_awaits", ["a Deferred", "a failing Deferred"]),
    *each(["twisted on asyncio"], WITH_CALLBACK, "callback_awaits", ["all in turn"]),
]

#: One case for each class of faults that a release has had.
SAMPLE = [
    Case("blocking", "lock", "outlives_its_stack", ("pop_all",)),
    Case("blocking", "watch", "is_closed_after_a_break"),
    Case("blocking", "election", "keeps_on_lost_in_a_child", ("before",)),
    Case("blocking", "mirror with on_change", "leaves_descriptors_alone", ("when the child has connected", "files")),
    Case("asyncio", "lock", "callback_shuts_down"),
    Case("twisted on asyncio", "lock", "callback_awaits", ("all in turn",)),
]
