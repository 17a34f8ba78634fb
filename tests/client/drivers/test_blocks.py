"""The object that `block_of` returns is freed only when a `with` statement has ended. Its end releases a lock."""

import gc
import sys
from contextlib import ExitStack
from itertools import count
from weakref import ref

import pytest

from hraft.client.drivers import blocks
from hraft.client.drivers.blocks import block_of, owning_block
from tests.support.interruptions import TimeLimit, traced


class Manager:
    """Records the block of each call of `__enter__`, as `Scope.end_with` does."""

    def __init__(self):
        self.blocks = []

    def __enter__(self):
        # The garbage collector clears a reference earlier if it has a callback.
        self.blocks.append(ref(block_of(self), id))

    @owning_block
    def __exit__(self, *_):
        pass

    @property
    def ended(self):
        return [block() is None for block in self.blocks]


@pytest.mark.parametrize("lines_count", [1, 1000])
def test_a_block_ends_with_its_statement(lines_count):
    """The jumps of a long statement have a prefix, and Python optimizes code that runs often."""
    body = "    assert not manager.ended[-1]\n" * lines_count
    program = compile(f"with manager:\n{body}", "program", "exec")
    for _ in range(100):
        manager = Manager()
        exec(program, {"manager": manager})
        assert [True] == manager.ended


def test_each_manager_of_a_statement_has_a_block():
    outer, inner = Manager(), Manager()
    with outer, inner:
        assert [False, False] == outer.ended + inner.ended
    assert [True, True] == outer.ended + inner.ended


def test_a_dropped_exit_stack_does_not_end_a_block():
    manager = Manager()
    with ExitStack() as stack:
        stack.enter_context(manager)
        stack.pop_all()
    assert [False] == manager.ended


def test_a_dropped_exit_method_does_not_end_a_block():
    manager = Manager()
    leave = manager.__exit__
    manager.__enter__()
    del leave
    assert [False] == manager.ended


def test_other_code_that_runs_at_the_start_of_a_statement_does_not_get_its_block():
    """A signal handler can call `__enter__` after the statement has looked up `__exit__`."""

    class Indirect(Manager):
        def __enter__(self):
            super().__enter__()

    manager = Indirect()
    with manager:
        pass
    assert [False] == manager.ended


def interrupting_line(number):
    lines = count(1)

    def at_line(_):
        if next(lines) == number:
            raise TimeLimit

    return at_line


def test_an_interrupted_statement_leaves_no_block_for_a_later_call():
    def program():
        try:
            with manager:
                pass
        except TimeLimit:
            manager.__enter__()  # The traceback still refers to the variables of the interrupted function.
            later_blocks.append(manager.blocks[-1])

    later_blocks = []
    for number in range(1, 60):
        manager = Manager()
        assert traced(program, interrupting_line(number)) is None
    gc.collect()
    assert 5 < len(later_blocks) < 59
    assert {Manager} == {block() for block in later_blocks}


def test_a_block_in_a_collected_generator_lasts_until_the_generator_has_cleaned_up():
    manager, seen = Manager(), []

    def generate(cycle):
        with manager:
            try:
                yield
            finally:
                seen.extend(manager.ended)

    cycle = []
    cycle.append(generate(cycle))
    next(cycle[0])
    del cycle
    gc.collect()
    assert [False] == seen
    assert [True] == manager.ended


@pytest.mark.parametrize(("module", "name", "value"), [(sys, "version_info", (3, 99, 0)), (sys.implementation, "name", "other")])
def test_a_block_never_ends_on_an_unknown_python(monkeypatch, module, name, value):
    manager = Manager()
    with monkeypatch.context() as patch:
        patch.setattr(module, name, value)
        with manager:
            pass
    assert [False] == manager.ended


def test_a_block_never_ends_after_an_unknown_instruction(monkeypatch):
    monkeypatch.setattr(blocks, "opname", ["NEW_INSTRUCTION"] * 256)
    manager = Manager()
    with manager:
        pass
    assert [False] == manager.ended
