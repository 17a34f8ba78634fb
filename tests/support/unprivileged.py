"""`python -m tests.support.unprivileged ARGUMENTS` runs pytest with these arguments, but never as root.

If root runs the command, pytest runs as the user `nobody`, with a temporary home directory. That user must be able to read the
checkout, the virtual environment and its Python.
"""

import os
import pwd
import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory

USER = "nobody"
ACCESS_CHECK = "import pytest, hraft; open('tests/conftest.py').close()"


def main() -> int:
    # `python -m pytest` would import hraft from the checkout, and not the installed wheel.
    command = [sys.executable, os.path.join(sysconfig.get_path("scripts"), "pytest"), *sys.argv[1:]]
    if os.geteuid() != 0:
        os.execv(sys.executable, command)
    with TemporaryDirectory(prefix="hraft-") as home:
        return _run_as_user(command, Path(home))


def _run_as_user(command: list[str], home: Path) -> int:
    user = pwd.getpwnam(USER)
    os.chown(home, user.pw_uid, user.pw_gid)
    failures = home / "failures.log"
    environment = {
        **os.environ,
        **dict.fromkeys(["HOME", "TMPDIR"], str(home)),
        **dict.fromkeys(["USER", "LOGNAME"], USER),
        # The user cannot write to the checkout, to the virtual environment or to the files of root.
        "PYTHONPYCACHEPREFIX": str(home / "bytecode"),
        "HYPOTHESIS_STORAGE_DIRECTORY": str(home / "hypothesis"),
        "HRAFT_FAILURES_FILE": str(failures),
    }
    as_user = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": [], "env": environment}
    try:
        subprocess.run(
            [sys.executable, "-c", ACCESS_CHECK], cwd=Path.cwd(), check=True, capture_output=True, text=True, **as_user
        )
    except OSError as error:
        sys.exit(_explain(str(error)))
    except subprocess.CalledProcessError as error:
        sys.exit(_explain(error.stderr.strip().rpartition("\n")[2]))
    status = subprocess.call([*command, "-p", "no:cacheprovider"], **as_user)
    if failures.exists() and (path := os.environ.get("HRAFT_FAILURES_FILE")):
        with open(path, "ab") as file:
            file.write(failures.read_bytes())
    return status


def _explain(cause: str) -> str:
    return (
        f"cannot run the tests as the user {USER}: {cause}\n"
        f"That user must be able to read the Python ({os.path.realpath(sys.executable)}), its environment ({sys.prefix}) "
        f"and the checkout ({Path.cwd()}). Keep them outside the home directory of root, or run the tests as an ordinary user."
    )


if __name__ == "__main__":
    sys.exit(main())
