"""A COMMAND runs if a shell would run it. Otherwise the error says what is wrong with the file."""

import subprocess

import click
import pytest

from hraft.cli.processes import check_program, start_program
from tests.support.requirements import needs_posix


@pytest.fixture
def script(tmp_path):
    def write(content, mode=0o755):
        (tmp_path / "job").write_bytes(content)
        (tmp_path / "job").chmod(mode)
        return str(tmp_path / "job")

    return write


@pytest.mark.parametrize(
    ("content", "mode", "reason"),
    [
        (b"#!/bin/sh\n", 0o644, "chmod \\+x"),
        (b"#!/bin/sh\r\necho\r\n", 0o755, "CRLF"),
        (b"#!/usr/bin/env sh\r\necho\r\n", 0o755, "CRLF"),
        (b"#! /no/such/shell -e\n", 0o755, "its interpreter '/no/such/shell' does not exist"),
    ],
)
@needs_posix
def test_the_error_names_the_cause(script, content, mode, reason):
    with pytest.raises(click.UsageError, match=reason):
        check_program((script(content, mode),))


def test_a_directory_is_no_program(tmp_path):
    with pytest.raises(click.UsageError, match="it is a directory"):
        check_program((str(tmp_path),))


@pytest.mark.parametrize("first_line", [b"", b"#!/bin/sh\n", b"#!\n"])
@needs_posix
def test_a_script_runs_with_its_arguments(script, tmp_path, monkeypatch, first_line):
    script(first_line + b'echo "$1"\n')
    monkeypatch.setenv("PATH", str(tmp_path))
    check_program(("job",))
    assert b"a b\n" == start_program(subprocess.check_output, ("job", "a b"))


@needs_posix
def test_a_program_for_another_machine_is_not_given_to_the_shell(script):
    with pytest.raises(OSError, match="Exec format error"):
        start_program(subprocess.check_output, (script(b"\x7fELF\0\0\n"),))


@needs_posix
def test_the_error_for_a_command_line_in_one_word_suggests_a_shell():
    with pytest.raises(click.UsageError, match="use: sh -c 'cat -v file'"):
        check_program(("cat -v file",))
