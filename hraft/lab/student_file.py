"""Loads a student's file, and turns its syntax errors, exceptions and endless loops into short reports."""

import ast
import io
import linecache
import os
import sys
import traceback
from bdb import BdbQuit
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from itertools import repeat
from operator import length_hint
from types import ModuleType
from typing import Any

from hraft.lab.failures import CodeError, Misuse
from hraft.lab.node import Node
from hraft.lab.snapshot_opt_in import uses_lab_snapshots

#: The limit on the total loop iterations in one call of the student's code. A correct handler needs a few hundred.
_ITERATIONS_COUNT = 100_000
#: The global function that each loop of the student's code calls. The underscores at the end prevent name mangling in classes.
_COUNTER = "__count_iteration__"
_MODULE = "raft_of_student"
#: Modules whose functions wait or start threads, which would make a check hang.
_REFUSED_MODULES = ("threading", "asyncio")
#: A report quotes only the innermost calls, which matters for an endless recursion.
_FRAMES_COUNT = 5
#: Maps the paper's names of a node's variables to the attributes that the lab reads.
_PAPER_NAMES = {"commitIndex": "commit_index", "currentTerm": "current_term", "votedFor": "voted_for"}


def _refuse_assignment(node: Node, value: object) -> None:
    raise Misuse("only self.compact(snapshot) can change self.snapshot; if this is your own attribute, rename it")


#: Makes an assignment to `self.snapshot` fail at the student's line.
_READ_ONLY_SNAPSHOT = property(lambda node: node._lab_snapshot, _refuse_assignment)


class StudentFile:
    """The compiled source of a student's Raft. Raises CodeError if the source has a syntax error or no class `Raft`."""

    def __init__(self, path: str, source: str) -> None:
        self.name = os.path.basename(path)
        self._path = os.path.abspath(path)
        self._lines = io.StringIO(source, newline=None).readlines()
        # Cache the source lines, so that the debugger can list them even if Python cannot read the file's encoding.
        linecache.cache[self._path] = (len(source), None, self._lines, self._path)
        try:
            tree = ast.parse(source, self._path)
            self._refuse_concurrency(tree)
            self._empty_functions = {_first_line(node) for node in ast.walk(tree) if _is_empty_function(node)}
            _count_iterations(tree)
            self.code = compile(tree, self._path, "exec", dont_inherit=True)
        except SyntaxError as error:
            raise CodeError(f"{self.name} has a syntax error: {error.msg}", self._quote(error.lineno)) from None
        except (ValueError, RecursionError, MemoryError) as error:
            raise CodeError(f"{self.name} is no valid Python: {error}") from None
        with silenced():
            process = Process(self)
        self._class = process.raft_class
        self.uses_snapshots = uses_lab_snapshots(tree, process.globals)
        #: A line for each attribute that the file sets under the paper's name, which the lab does not read.
        self.warnings = self._spelling_warnings(tree)

    def start_process(self) -> Process:
        """Execute the file for one node. Raises CodeError."""
        process = Process(self)
        raft_class: Any = process.raft_class
        if self.uses_snapshots:
            if raft_class.snapshot not in (Node.snapshot, _READ_ONLY_SNAPSHOT):
                raise CodeError("your class has its own `snapshot`, which hides the lab's self.snapshot; rename yours")
            raft_class.snapshot = _READ_ONLY_SNAPSHOT
        return process

    def is_empty(self, method: str) -> bool:
        """Return whether the student has not written a method yet."""
        function = getattr(self._class, method)
        code = getattr(function, "__code__", None)
        if code is not None and code.co_filename == self._path:
            return code.co_firstlineno in self._empty_functions
        return function is getattr(Node, method)

    def lines_of(self, error: BaseException) -> list[str]:
        """Quote the lines of the student's file in the traceback of an exception."""
        frames = [(frame.f_code, number) for frame, number in traceback.walk_tb(error.__traceback__)]
        own_frames = [(code, number) for code, number in frames if code.co_filename == self._path]
        return [line for code, number in own_frames[-_FRAMES_COUNT:] for line in self._quote(number, f", in {code.co_name}")]

    def _quote(self, number: int | None, place: str = "") -> list[str]:
        if number is None or not 0 < number <= len(self._lines):
            return []
        return [f"  {self.name}, line {number}{place}", f"    {self._lines[number - 1].strip():.200}"]

    def _spelling_warnings(self, tree: ast.Module) -> list[str]:
        class_names = {each.__name__ for each in self._class.__mro__}
        classes = [node for node in ast.walk(tree) if isinstance(node, ast.ClassDef) and node.name in class_names]
        attributes = [node for each in classes for node in ast.walk(each) if isinstance(node, ast.Attribute)]
        assigned = [node for node in attributes if isinstance(node.ctx, ast.Store)]
        warnings = []
        for paper_name, name in _PAPER_NAMES.items():
            numbers = [node.lineno for node in assigned if ast.unparse(node) == f"self.{paper_name}"]
            # A property can pass the value on to the right attribute.
            is_property = isinstance(getattr(self._class, paper_name, None), property)
            if numbers and not is_property:
                warnings.append(
                    f"Warning: line {min(numbers)} of {self.name} sets self.{paper_name}, "
                    f"but the lab reads only self.{name}; rename the attribute."
                )
        return warnings

    def _refuse_concurrency(self, tree: ast.Module) -> None:
        for node in ast.walk(tree):
            if isinstance(node, ast.AsyncFunctionDef):
                raise CodeError("the lab calls plain functions; remove `async`", self._quote(node.lineno))
            if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == "sleep":
                text = "remove the call of sleep(): a method must return without waiting, and the lab runs the timers"
                raise CodeError(text, self._quote(node.lineno))
            if isinstance(node, ast.Import | ast.ImportFrom):
                for name in (getattr(node, "module", None), *(alias.name for alias in node.names)):
                    if name in _REFUSED_MODULES:
                        text = f"remove the import of {name}: the lab calls one method at a time, and runs the timers"
                        raise CodeError(text, self._quote(node.lineno))


class Process:
    """One execution of the student's file. Each node has its own, so nodes share no globals, and a crash loses the globals."""

    def __init__(self, file: StudentFile) -> None:
        self._file = file
        # Register the module in `sys.modules`, because `dataclasses` looks up a class's module there while the class is defined.
        module = sys.modules[_MODULE] = ModuleType(_MODULE)
        self.globals = vars(module)
        self.call(exec, (file.code, self.globals), file.name)
        raft_class = self.globals.get("Raft")
        if not (isinstance(raft_class, type) and issubclass(raft_class, Node)):
            raise CodeError(f"{file.name} must define `class Raft(Node)`; `hraft lab new FILE` writes a file to start from")
        self.raft_class: type[Node] = raft_class

    def call(self, function: Callable[..., Any], arguments: tuple[Any, ...], *place: str) -> Any:
        """Call the student's code, and return its result. Raises CodeError if the code raises an exception or loops endlessly.

        `place` names the code in the error message. It is either the names of the node and its method, or the file name.
        """
        budget = repeat(True, _ITERATIONS_COUNT)
        self.globals[_COUNTER] = budget.__next__
        failure = result = None
        try:
            result = function(*arguments)
        except KeyboardInterrupt, BdbQuit, BrokenPipeError:
            raise
        except BaseException as error:
            if isinstance(error, SystemExit) and _is_from_debugger(error):
                raise BdbQuit from None  # The debugger's `quit` exits instead of raising BdbQuit.
            failure = error
        if length_hint(budget) == 0:
            text = f"{'.'.join(place)} has an endless loop; the lab has stopped it after {_ITERATIONS_COUNT:,} iterations"
        elif failure is None:
            return result
        elif isinstance(failure, Misuse):
            text = f"in {'.'.join(place)}, {failure}"
        else:
            description = "".join(traceback.format_exception_only(failure)).strip()
            text = f"{'.'.join(place)} raised {description:.500}"
        raise CodeError(text, self._file.lines_of(failure) if failure else [])


def _is_from_debugger(error: BaseException) -> bool:
    return any(frame.f_globals.get("__name__") == "pdb" for frame, _ in traceback.walk_tb(error.__traceback__))


@contextmanager
def without_breakpoints() -> Iterator[None]:
    """Ignore `breakpoint()` in the student's code, and give `input()` the end of the file."""
    hook, stdin = sys.breakpointhook, sys.stdin
    sys.breakpointhook, sys.stdin = lambda *arguments, **options: None, io.StringIO()
    try:
        yield
    finally:
        sys.breakpointhook, sys.stdin = hook, stdin


@contextmanager
def silenced() -> Iterator[None]:
    """Discard the output of the student's code, and apply `without_breakpoints`. For runs that the student does not see."""
    with without_breakpoints(), redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        yield


def _count_iterations(tree: ast.Module) -> None:
    """Insert a counter call at the start of each loop iteration. The call raises StopIteration when the budget is used up.

    Unlike a timeout, the counter stops a loop at the same point on each machine, and does not expire while the student uses a
    debugger. The counter is a built-in function, so the debugger does not step into it.
    """
    for node in ast.walk(tree):
        if isinstance(node, ast.While | ast.For):
            call = ast.Call(ast.Name(_COUNTER, ast.Load()), [], [])
            node.body.insert(0, ast.copy_location(ast.Expr(call), node.test if isinstance(node, ast.While) else node.target))
        elif isinstance(node, ast.comprehension):
            call = ast.Call(ast.Name(_COUNTER, ast.Load()), [], [])
            node.ifs.insert(0, ast.copy_location(call, node.target))
    ast.fix_missing_locations(tree)


def _is_empty_function(node: ast.AST) -> bool:
    """Return whether a node is a function with nothing but a docstring, `pass`, `...` or `raise NotImplementedError`."""
    return isinstance(node, ast.FunctionDef) and all(
        isinstance(statement, ast.Pass)
        or (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant))
        or (isinstance(statement, ast.Raise) and ast.unparse(statement).startswith("raise NotImplementedError"))
        for statement in node.body
    )


def _first_line(function: Any) -> int:
    """Return the `co_firstlineno` of a function definition: the line of its first decorator, or else the line of `def`."""
    return int(min(node.lineno for node in (function, *function.decorator_list)))
