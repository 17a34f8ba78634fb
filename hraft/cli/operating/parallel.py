"""Asks several nodes at the same time, with a thread for each."""

from collections.abc import Coroutine, Iterable
from threading import Thread
from typing import Any

from hraft.client.drivers.blocking import run


def in_parallel[T](requests: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Run calls of a blocking client at the same time, and return their results in order. If any fail, raise the first error."""
    results: dict[int, T] = {}
    errors: dict[int, Exception] = {}

    def send(number: int, request: Coroutine[Any, Any, T]) -> None:
        try:
            results[number] = run(request)
        except Exception as error:
            errors[number] = error

    # Unlike the threads of a ThreadPoolExecutor, daemon threads do not delay the exit after Ctrl-C.
    threads = [Thread(target=send, args=each, daemon=True) for each in enumerate(requests)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[min(errors)]
    return [results[number] for number in range(len(threads))]
