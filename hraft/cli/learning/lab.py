"""`hraft lab`: writes a starter file for a student's own Raft, and checks that Raft."""

import os
import shlex
import sys
from contextlib import suppress

import click

from hraft.cli.learning.files import check_page_path, fail, load_student_file, write_page
from hraft.cli.learning.lab_run import run
from hraft.cli.learning.lab_server_check import check_server
from hraft.cli.learning.terminal import Screen, say
from hraft.cli.printing import counted
from hraft.lab.diagnosis import Deviation
from hraft.lab.failures import CodeError
from hraft.lab.runner import LabRunner, Step
from hraft.lab.stages import (
    DEFAULT_RUNS_COUNT,
    FIRST_RUNS_COUNT,
    STAGES,
    Result,
    Stage,
    search,
    search_first_runs,
    shortest_deviations,
    stages_for,
)
from hraft.lab.student_file import StudentFile, silenced
from hraft.lab.templates import raft_source, read_template
from hraft.study.recording import Recording, record_into
from hraft.study.steps import WrongStep

#: The progress of a stage is shown as this many dots.
_DOTS_COUNT = 10


@click.group()
def lab() -> None:
    """Write Raft yourself, and get a short counterexample for each bug. This needs no node.

    \b
    Example:
      hraft lab new raft.py
      hraft lab check raft.py
      hraft lab run raft.py n1
    """


lab.add_command(run)


@lab.command()
@click.argument("file")
@click.option("--solved", is_flag=True, help="Write a complete Raft implementation instead of empty methods.")
@click.option("--server", is_flag=True, help="Write a copy of the server of `hraft lab run` instead, to read and to change.")
@click.option("--snapshots", is_flag=True, help="Include snapshots, for the optional fifth stage of the check.")
def new(file: str, solved: bool, server: bool, snapshots: bool) -> None:
    """Write a starter file for your own Raft.

    The file contains a class whose empty methods follow Figure 2 of the Raft paper. An existing FILE is never overwritten.
    """
    if solved and server:
        raise click.UsageError("--solved and --server write different files; run the command once for each")
    if snapshots and server:
        raise click.UsageError("the server takes no snapshots; omit --snapshots, or omit --server")
    source = read_template("server") if server else raft_source(solved, snapshots)
    try:
        with open(file, "xb") as output:
            output.write(source.encode())
    except FileExistsError as error:
        raise click.UsageError(f"{file!r} exists already, and is left as it is; choose another name") from error
    except OSError as error:
        raise click.UsageError(f"cannot write {file!r}: {error.strerror}; choose another path") from error
    if server:
        say(f"Wrote {click.format_filename(file)}. Run it with your Raft: `python {_quoted(file)} raft.py n1`.")
        return
    task = "Read it" if solved else "Fill in its methods"
    say(f"Wrote {click.format_filename(file)}. {task}, and run `hraft lab check {_quoted(file)}`.")


@lab.command()
@click.argument("file")
@click.option(
    "--runs",
    "runs_count",
    type=click.IntRange(min=1),
    default=DEFAULT_RUNS_COUNT,
    show_default=True,
    metavar="N",
    help="Number of runs in each stage.",
)
@click.option(
    "--seed", type=int, default=0, show_default=True, metavar="N", help="Random seed; a different seed produces different runs."
)
@click.option("--html", metavar="PAGE", help="Also draw the counterexample in the HTML file PAGE.")
@click.option("--server", metavar="SERVER", help="Check the exercises in your copy SERVER of the server instead.")
def check(file: str, runs_count: int, seed: int, html: str | None, server: str | None) -> None:
    """Search for a bug in your Raft implementation in FILE. Explain the bug step by step.

    The check has four stages: elections, replication, network faults, and crashes. Each stage runs clusters of three and five
    nodes, and checks liveness and the five safety properties in Figure 3 of the Raft paper. The check stops at the first stage
    that fails, with exit code 1. Note that the command executes FILE as Python code.

    A fifth stage checks snapshots, if FILE imports InstallSnapshot from hraft.lab, and implements on_install_snapshot.

    With --server, the command runs three processes of SERVER with your Raft, and checks the exercises of docs/learn/lab.md in
    four scenarios. The exit code is 0 only if the server passes all of them.
    """
    if server is not None and (runs_count, seed, html) != (DEFAULT_RUNS_COUNT, 0, None):
        raise click.UsageError("--runs, --seed and --html belong to the check of your Raft; omit them, or omit --server")
    if html is not None:
        check_page_path(html, file)
    try:
        student_file = load_student_file(file)
        if server is not None:
            raise click.exceptions.Exit(0 if check_server(server, file) else 1)
        for warning in student_file.warnings:
            say(warning)
        results = search_first_runs(student_file, runs_count, seed)
        if any(result.failure for result in results):
            # Report that failure at once, without the remaining runs of the earlier stages.
            runs_count = min(runs_count, FIRST_RUNS_COUNT)
        for number, (stage, result) in enumerate(zip(stages_for(student_file), results, strict=True), 1):
            _check_stage(student_file, number, stage, runs_count, seed, result)
            if result.steps is not None:
                _explain(student_file, file, number, result, html)
                raise click.exceptions.Exit(1)
        deviations = shortest_deviations(student_file, results)
    except CodeError as error:
        if server is not None:
            say(f"{click.format_filename(file)} cannot be loaded as a Raft. If it is your server, swap the two files.")
        fail(error)
    events_count = sum(result.events_count for result in results)
    say(f"No bug was found in {len(results) * runs_count:,} runs, with {events_count:,} calls of your methods.")
    say("That is no proof. --runs tries more runs, and --seed tries other ones.")
    if html is not None:
        say(f"There is no counterexample, so {click.format_filename(html)} was not written.")
    if deviations:
        _list_deviations(file, deviations)
    _name_next_steps(student_file, file)


def _name_next_steps(file: StudentFile, path: str) -> None:
    say("\nNext steps, which docs/learn/lab.md explains:")
    if stages_for(file) != STAGES:
        task = "write" if file.uses_snapshots else "import InstallSnapshot from hraft.lab, and write"
        say(f"- Snapshots were not checked. For this optional fifth stage, {task} on_install_snapshot.")
    say(f"- Run your Raft on real sockets: `hraft lab run {_quoted(path)} n1`, and the same for n2 and n3.")


def _list_deviations(path: str, deviations: list[tuple[Deviation, list[Step]]]) -> None:
    figure = "Figure 2 or 13" if any(deviation.section == "7" for deviation, _ in deviations) else "Figure 2"
    say(f"\nYour code deviates from {figure} of the paper, although that has violated no property in these runs.")
    for deviation, steps in deviations:
        say(f"\nWarning: {deviation.text} (Section {deviation.section}). These steps show it:\n")
        say("\n".join(f"    {' '.join(step)}" for step in steps))
    say(f"\nTo replay a warning, save its steps as steps.txt, and run: hraft study steps.txt --with {_quoted(path)}")


def _check_stage(file: StudentFile, number: int, stage: Stage, runs_count: int, seed: int, result: Result) -> None:
    """Continue the search of one stage in `result`, and print a line with its progress. Exits if a method is still empty."""
    click.echo(f"Stage {number} of {len(stages_for(file))}, {stage.title} ", nl=False)
    if empty := [method for method in stage.methods if file.is_empty(method)]:
        say("... is not written yet.")
        say(f"Write {empty[0]} next. Its docstring in the starter file says what it must do.")
        if empty[1:]:
            say(f"This stage also needs {', '.join(empty[1:])}.")
        raise click.exceptions.Exit(1)

    dots_count = 0

    def show_progress(count: int) -> None:
        nonlocal dots_count
        due_count = count * _DOTS_COUNT // runs_count
        click.echo("." * (due_count - dots_count), nl=False)
        dots_count = due_count

    show_progress(result.runs_count)
    try:
        search(file, stage.level, runs_count, seed, show_progress, result)
    except CodeError:
        say("... failed.")
        raise
    say(f" passed {runs_count:,} runs." if result.steps is None else f"... failed in run {result.runs_count:,}.")


def _explain(file: StudentFile, path: str, stage_number: int, result: Result, html: str | None) -> None:
    """Narrate a counterexample, and say how to replay it."""
    steps = [" ".join(step) for step in result.steps or ()]
    introduction = f"This counterexample has {counted(len(steps), 'step')}."
    with silenced(), suppress(WrongStep):
        runner = LabRunner(file, is_folded=True)
        # Play the steps once without output, so that the report can begin with their outcome.
        rehearsal = LabRunner(file)
        for step in steps:
            rehearsal.play(step)
    summary = rehearsal.summary() if rehearsal.failure else []
    screen = Screen(runner, sys.stdout.isatty(), is_paged=False)
    screen.say("", introduction, *summary, "")
    try:
        for number, step in enumerate(steps, 1):
            screen.say(f"# Step {number}", f"> {step}")
            screen.play(step)
    except WrongStep:
        pass  # The nodes have taken another course than in the search.
    if runner.failure is None:
        screen.say(
            f"Error: the search has found this failure, but the same steps do not repeat it: {result.failure}",
            "Your code must behave the same each time. Remove its use of random numbers, the time, or files.",
        )
        return
    screen.say("", "To replay this with print() and breakpoint(), save these lines as steps.txt:", "")
    say("\n".join(f"    {step}" for step in steps))
    say(f"\nThen run: hraft study steps.txt --with {_quoted(path)}")
    if html is None:
        say("For a picture, run the check again with --html lesson.html.")
        return
    recording = Recording(f"Stage {stage_number}: {STAGES[stage_number - 1].title}", None, "", file.name)
    # The last step of the page has the advice as its caption.
    advice = " ".join(line for line in runner.conclusion() if line.startswith(("Look first", "Reread")))
    lines = [" ".join(["#", introduction, *summary[1:]]), *steps[:-1], f"# {advice}", steps[-1]]
    with silenced():
        record_into(recording, enumerate(lines), lambda: LabRunner(file, is_folded=True), is_typed=True)
    recording.open_with_harm([line for line in runner.conclusion()[1:] if not line.startswith("Look first")])
    write_page(html, recording)
    say(f"Wrote {click.format_filename(html)}. Open it in a browser, and use the arrow keys.")


def _quoted(path: str) -> str:
    """Return a path as it is typed in a shell. The backslashes of Windows need no quotes."""
    name = click.format_filename(path)
    with_slashes = name.replace(os.sep, "/")
    return name if shlex.quote(with_slashes) == with_slashes else shlex.quote(name)
