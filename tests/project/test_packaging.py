"""`twist` finds the plugin in an installed wheel and in a checkout; the wheel and sdist contain the right files."""

import os
import re
import shlex
import shutil
import site
import ssl
import subprocess
import sys
import sysconfig
import tarfile
import venv
import zipfile
from email import message_from_bytes
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import hraft
from tests.support import certificates
from tests.support.pages import first_block
from tests.support.paths import ROOT

pytestmark = pytest.mark.long

FOLDERS = ("benchmarks", "distributions", "docs", "examples", "hraft", "tests", "twisted")
#: Files that tools create in a checkout.
LEFT_BY_TOOLS = shutil.ignore_patterns("__pycache__", "*.pyc", "*.cache", "*.cache.*", ".*", "build", "dist", "*.egg-info")
BUILD = "import sys; from setuptools import build_meta; print(getattr(build_meta, sys.argv[1])(sys.argv[2]))"
LIST_PLUGINS = (
    "import hraft; from twisted.plugin import getPlugins; from twisted.application.service import IServiceMaker; "
    "print(hraft.__file__, [p.module for p in getPlugins(IServiceMaker) if p.tapname == 'hraft'])"
)


def _complete(command: tuple[str, ...], cwd: Path, python_path: str | None) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "PYTHONHOME")}
    if python_path is not None:
        environment["PYTHONPATH"] = python_path
    return subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, timeout=120)


def run(*command: str, cwd: Path, python_path: str | None = None) -> str:
    """Return the output of a command that runs without access to this checkout, except for the given variables."""
    done = _complete(command, cwd, python_path)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def failure(*command: str, cwd: Path) -> str:
    """Return the output and the error output of a command that must fail. It runs without access to this checkout."""
    done = _complete(command, cwd, None)
    assert done.returncode != 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked source distribution, built from a copy so that the checkout does not change."""
    copy = tmp_path_factory.mktemp("checkout")
    for folder in FOLDERS:
        shutil.copytree(ROOT / folder, copy / folder, ignore=LEFT_BY_TOOLS)
    for path in root_files():
        shutil.copy(path, copy)
    built = tmp_path_factory.mktemp("sdist")
    run(sys.executable, "-c", BUILD, "build_sdist", str(built), cwd=copy)
    with tarfile.open(built / f"hraft-{hraft.__version__}.tar.gz") as archive:
        archive.extractall(built, filter="data") if hasattr(tarfile, "data_filter") else archive.extractall(built)
    return built / f"hraft-{hraft.__version__}"


@pytest.fixture(scope="module")
def wheel(sdist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A wheel, built from the source distribution."""
    built = tmp_path_factory.mktemp("wheel")
    run(sys.executable, "-c", BUILD, "build_wheel", str(built), cwd=sdist)
    [found] = built.glob("hraft-*.whl")
    return found


@pytest.fixture(scope="module")
def client_wheel(sdist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A wheel of `hraft-client`, built from the source distribution of `hraft`."""
    built = tmp_path_factory.mktemp("client-wheel")
    copy = shutil.copytree(sdist, built / "copy")
    run(sys.executable, "-c", BUILD, "build_wheel", str(built), cwd=copy / "distributions" / "client")
    [found] = built.glob(f"hraft_client-{hraft.__version__}-*.whl")
    return found


def root_files() -> list[Path]:
    return [path for path in ROOT.iterdir() if path.is_file() and not path.name.startswith(".")]


def files_below(folder: Path) -> set[str]:
    """Return the files of a folder by their path in the project, without those that tools create."""
    found = {path.relative_to(ROOT) for path in folder.rglob("*") if path.is_file()}
    return {path.as_posix() for path in found if not any(LEFT_BY_TOOLS("", [part]) for part in path.parts)}


def test_the_source_distribution_is_whole(sdist: Path) -> None:
    """The source distribution contains the tests, the documentation and the unit files for packagers."""
    there = {path.relative_to(sdist).as_posix() for path in sdist.rglob("*") if path.is_file()}
    assert set() == set().union(*(files_below(ROOT / folder) for folder in FOLDERS)) - there
    assert set() == {path.name for path in root_files()} - there
    assert [] == [name for name in there if name.endswith((".pyc", ".cache"))]


def test_wheel_holds_what_it_should(wheel: Path) -> None:
    """The wheel has the package, the plugin and the manual, but no tests, and no __init__.py that would hide other plugins."""
    names = set(zipfile.ZipFile(wheel).namelist())
    expected = {*files_below(ROOT / "hraft"), "twisted/plugins/hraft_plugin.py"}
    shared = f"hraft-{hraft.__version__}.data/data/share"
    expected |= {f"{shared}/man/man1/{name}" for name in ("hraft.1", "twist-hraft.1")}
    pages = [path.relative_to(ROOT / "docs").as_posix() for path in (ROOT / "docs").rglob("*") if path.suffix in (".md", ".png")]
    expected |= {f"{shared}/doc/hraft/{page}" for page in ("CHANGELOG.md", *pages)}
    assert "hraft/py.typed" in expected
    assert expected == {name for name in names if ".dist-info/" not in name}
    assert f"hraft-{hraft.__version__}-" in wheel.name


def test_the_description_has_no_dead_links(wheel: Path) -> None:
    """A package index shows it without the files beside it."""
    with zipfile.ZipFile(wheel) as archive:
        [name] = [name for name in archive.namelist() if name.endswith(".dist-info/METADATA")]
        text = archive.read(name).decode()
    assert "share/doc/hraft" in text
    assert "Tutorial" in text
    assert [] == re.findall(r"\]\((?!https?://)[^)]*\)", text)


def environment_with(wheel: Path, folder: Path) -> Path:
    """Install a wheel in a new environment that can use the libraries of this one. Return its Python."""
    venv.create(folder, with_pip=False, symlinks=True)
    python = folder / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", str(python))
    run(*pip, "install", "--no-deps", "--no-index", str(wheel), cwd=folder)
    installed = Path(run(str(python), "-c", "import sysconfig; print(sysconfig.get_path('purelib'))", cwd=folder).strip())
    libraries = {sysconfig.get_path("purelib"), sysconfig.get_path("platlib"), *site.getsitepackages()}
    (installed / "libraries.pth").write_text("\n".join(sorted(libraries)))
    return python


def test_plugin_of_an_installed_wheel(wheel: Path, tmp_path: Path) -> None:
    """An installed wheel works."""
    fresh = tmp_path / "fresh"
    python = str(environment_with(wheel, fresh))
    [installed] = fresh.glob("lib/*/site-packages")
    assert f"{installed / 'hraft' / '__init__.py'} ['hraft.server.tap']\n" == run(python, "-c", LIST_PLUGINS, cwd=tmp_path)
    assert "hraft" in run(python, "-m", "twisted", "--help", cwd=tmp_path)
    assert f"hraft {hraft.__version__}\n" == run(python, "-m", "twisted", "hraft", "--version", cwd=tmp_path)
    assert f"hraft {hraft.__version__}\n" == run(str(fresh / "bin" / "hraft"), "--version", cwd=tmp_path)
    assert (fresh / "share" / "man" / "man1" / "hraft.1").exists()


TEST_OF_AN_APPLICATION = """
import hraft

def test_a_write(hraft_node, hraft_cluster):
    with hraft.BlockingClient(hraft_node.url) as client:
        assert client.put("a", "1").version == 1
    assert hraft_cluster(seed=1).leader()
"""


def test_pytest_plugin_of_an_installed_wheel(wheel: Path, tmp_path: Path) -> None:
    """The fixtures work right after the installation, without a conftest.py, and without pytest-twisted."""
    python = str(environment_with(wheel, tmp_path / "fresh"))
    (tmp_path / "test_application.py").write_text(TEST_OF_AN_APPLICATION)
    assert "1 passed" in run(python, "-m", "pytest", "-p", "no:twisted", "test_application.py", cwd=tmp_path)


def test_pytest_does_not_warn_if_hraft_is_imported_first(wheel: Path, tmp_path: Path) -> None:
    """pytest wants to rewrite the assertions of each package that has a plugin."""
    python = str(environment_with(wheel, tmp_path / "fresh"))
    (tmp_path / "test_application.py").write_text("def test_nothing(): pass")
    script = "import hraft, pytest; raise SystemExit(pytest.main(['-W', 'error::pytest.PytestAssertRewriteWarning']))"
    assert "1 passed" in run(python, "-c", script, cwd=tmp_path)


PROGRAM_OF_A_CLIENT = """
import asyncio, sys
from dataclasses import dataclass
from importlib.util import find_spec
from hraft import AsyncioClient, CertificateUnusable

@dataclass
class Settings:
    page_size: int = 20

async def main(url, ca, cert, key, other_key):
    assert not any(map(find_spec, ["twisted.internet", "cryptography", "click"]))
    async with AsyncioClient(url, cacert=ca, cert=cert, key=key) as client:
        async with client.mirror("web/", model=Settings, cache="cache") as settings:
            lock = client.lock("lock")
            async with lock:
                await lock.put("web/page_size", str(await client.increment("runs")))
            await settings.sync()
            print(settings.value)
    for files in ({"cacert": "missing.pem"}, {"cacert": key}, {"cert": cert, "key": other_key}, {"cert": key, "key": key}):
        try:
            AsyncioClient(url, **files)
        except CertificateUnusable as error:
            assert all(path in str(error) for path in files.values())
            print("refused:", error)

asyncio.run(main(*sys.argv[1:]))
"""


def test_an_installation_of_the_client_alone(sdist: Path, tmp_path: Path, cluster) -> None:
    """The commands of the manual, in a new environment. They need a package index."""
    made, own, ca = certificates.node("localhost", "127.0.0.1"), certificates.client(), certificates.ca()
    cluster.context = ssl.create_default_context(cafile=ca)
    cluster.certificates_of = lambda _: [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={ca}"]
    [node] = cluster.start(1, "--inmem")
    venv.create(tmp_path / "fresh", with_pip=True, symlinks=True)
    programs = tmp_path / "fresh" / "bin"
    clone = shutil.copytree(sdist, tmp_path / "clone")
    arguments = (f"https://{node.http_address}", ca, own.certificate, own.key, made.key)

    def check(commands: list[str], program: str, number: int) -> None:
        for name, *words in map(shlex.split, commands):
            run(str(programs / name), *words, cwd=clone)
        printed = run(str(programs / "python"), "-c", program, *arguments, cwd=tmp_path)
        assert printed.startswith(f"Settings(page_size={number})\n")
        assert 4 == printed.count("refused:"), printed

    blocking = re.sub(r"async |await |asyncio\.run", "", PROGRAM_OF_A_CLIENT).replace("AsyncioClient", "BlockingClient")
    check(first_block("operate/deploying.md", "Installing only the client").strip().splitlines(), blocking, 1)
    check(first_block("operate/deploying.md", "Extras").splitlines()[:1], PROGRAM_OF_A_CLIENT, 2)
    # The plugin is active in each run of pytest.
    run(str(programs / "pip"), "install", "-c", "constraints.txt", "pytest", cwd=sdist)
    (tmp_path / "test_application.py").write_text("def test_nothing(): pass")
    assert "1 passed" in run(str(programs / "pytest"), "test_application.py", cwd=tmp_path)


def contents(wheel: Path) -> dict[str, bytes]:
    """Return the files of a wheel, without the name of the distribution in their paths."""
    with zipfile.ZipFile(wheel) as archive:
        return {re.sub(r"^hraft\w*-[^/]+\.(data|dist-info)/", r"\1/", name): archive.read(name) for name in archive.namelist()}


def requirements(wheel: Path, extra: str = "") -> list[Requirement]:
    """Return the requirements of a wheel with an extra, on this platform."""
    return applicable(message_from_bytes(contents(wheel)["dist-info/METADATA"]).get_all("Requires-Dist", []), extra)


def applicable(lines: list[str], extra: str) -> list[Requirement]:
    return [each for each in map(Requirement, lines) if each.marker is None or each.marker.evaluate({"extra": extra})]


def test_both_distributions_have_the_same_files(wheel: Path, client_wheel: Path) -> None:
    """This includes the plugin, the manual, the entry points and the licence."""
    whole, client = contents(wheel), contents(client_wheel)
    assert whole.keys() == client.keys()
    assert {"dist-info/METADATA", "dist-info/RECORD"} == {name for name in whole if whole[name] != client[name]}


def test_both_distributions_have_the_same_build_requirements() -> None:
    files = [ROOT / "pyproject.toml", ROOT / "distributions" / "client" / "pyproject.toml"]
    whole, client = (re.findall(r"^requires = .+", path.read_text("utf-8"), re.MULTILINE) for path in files)
    assert whole == client


def test_the_client_requires_only_msgspec_and_full_requires_the_same_as_hraft(wheel: Path, client_wheel: Path) -> None:
    assert ["msgspec"] == [each.name for each in requirements(client_wheel)]
    whole, full = (
        {(each.name, frozenset(each.extras), each.specifier) for each in found}
        for found in (requirements(wheel), requirements(client_wheel, "full"))
    )
    assert whole == full
    assert set(USES) == set(message_from_bytes(contents(client_wheel)["dist-info/METADATA"]).get_all("Provides-Extra", []))


def test_the_client_refuses_to_build_a_source_distribution(sdist: Path, tmp_path: Path) -> None:
    client = shutil.copytree(sdist, tmp_path / "copy") / "distributions" / "client"
    assert "build a wheel" in failure(sys.executable, "-c", BUILD, "build_sdist", str(tmp_path), cwd=client)
    assert [] == list(tmp_path.rglob("hraft_client*.tar.gz"))


def client_environment(client_wheel: Path, folder: Path, extra: str, *libraries: str) -> str:
    """Install `hraft-client` with exactly the libraries of an extra and the given libraries. Return the environment's Python.

    The libraries are links into the environment of the tests, so no package index is needed.
    """
    python = environment_with(client_wheel, folder)
    [installed] = folder.glob("lib/*/site-packages")
    (installed / "libraries.pth").unlink()
    waiting = [*requirements(client_wheel, extra), *map(Requirement, libraries)]
    seen = set()
    while waiting:
        requirement = waiting.pop()
        library = metadata.distribution(requirement.name)
        for each in ("", *requirement.extras):
            if (canonicalize_name(requirement.name), each) not in seen:
                seen.add((canonicalize_name(requirement.name), each))
                waiting += applicable(library.requires or [], each)
        for file in library.files or []:
            link = installed / file
            if file.parts[0] != ".." and file.suffix != ".pyc" and not link.is_symlink():
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(file.locate())
    return str(python)


#: For each extra, a program that needs it.
USES = {
    "asyncio": "from hraft import AsyncioClient",
    "twisted": "from hraft import TwistedClient; TwistedClient()",
    "celery": "import hraft.contrib.celery",
    "limits": "import hraft.contrib.limits",
    "openfeature": "import hraft.contrib.openfeature",
    "yaml": "from hraft.cli.importing.key_files.formats import READERS; list(READERS['yaml']('a: b', print))",
    "full": "from hraft import HraftService",
}
HELP = "import hraft, pydoc; assert 'BlockingClient' in pydoc.render_doc(hraft)"


@pytest.mark.parametrize("extra", USES)
def test_each_extra_provides_its_feature(client_wheel: Path, tmp_path: Path, extra: str) -> None:
    # YAML is read by the `hraft` command, which needs the extra `full`.
    libraries = [str(each) for each in requirements(client_wheel, "full")] if extra == "yaml" else []
    python = client_environment(client_wheel, tmp_path / "fresh", extra, *libraries)
    run(python, "-c", f"{USES[extra]}; {HELP}", cwd=tmp_path)


def test_the_extra_full_runs_nodes_in_tests(client_wheel: Path, tmp_path: Path) -> None:
    python = client_environment(client_wheel, tmp_path / "fresh", "full", "pytest")
    (tmp_path / "test_application.py").write_text(TEST_OF_AN_APPLICATION)
    assert "1 passed" in run(python, "-m", "pytest", "test_application.py", cwd=tmp_path)
    assert "the extra `yaml`" in failure(python, "-c", USES["yaml"], cwd=tmp_path)


def test_each_missing_library_names_its_extra(client_wheel: Path, tmp_path: Path) -> None:
    python = client_environment(client_wheel, tmp_path / "fresh", "", "pytest")
    for extra in USES.keys() - {"yaml"}:
        assert f"the extra `{extra}`" in failure(python, "-c", USES[extra], cwd=tmp_path).splitlines()[-1]
    for arguments in (["--help"], ["serve", "--inmem"]):
        [line] = failure(str(tmp_path / "fresh" / "bin" / "hraft"), *arguments, cwd=tmp_path).splitlines()
        assert "the extra `full`" in line
    tests = "def test_plain(): pass\ndef test_node(hraft_node): pass\ndef test_cluster(hraft_cluster): pass"
    (tmp_path / "test_application.py").write_text(tests)
    printed = failure(python, "-m", "pytest", "test_application.py", cwd=tmp_path)
    assert "1 passed, 2 errors" in printed
    assert 2 == len(re.findall(r"^E .*the extra `full`", printed, re.MULTILINE))


def test_a_twisted_application_starts_without_klein(client_wheel: Path, tmp_path: Path) -> None:
    python = client_environment(client_wheel, tmp_path / "fresh", "twisted")
    assert "hraft" in run(python, "-m", "twisted", "--help", cwd=tmp_path)
    assert "--listen" in run(python, "-m", "twisted", "web", "--help", cwd=tmp_path)
    [line] = failure(python, "-m", "twisted", "hraft", "--inmem", cwd=tmp_path).splitlines()
    assert "the extra `full`" in line


def test_a_wrong_certificate_is_reported_with_cryptography_but_without_pyopenssl(client_wheel: Path, tmp_path: Path) -> None:
    python = client_environment(client_wheel, tmp_path / "fresh", "", "cryptography")
    program = "import hraft; hraft.BlockingClient('https://localhost:1', cacert='missing.pem')"
    assert "CertificateUnusable" in failure(python, "-c", program, cwd=tmp_path).splitlines()[-1]


def test_the_example_of_the_readme_needs_only_the_client_and_msgspec(client_wheel: Path, tmp_path: Path, cluster) -> None:
    python = client_environment(client_wheel, tmp_path / "fresh", "")
    [node] = cluster.start(1, "--inmem")
    example = re.findall(r"```python\n(.+?)```", (ROOT / "README.md").read_text("utf-8"), re.DOTALL)[0]
    program = f"import os; os.environ['HRAFT_ENDPOINTS'] = 'http://{node.http_address}'\n{example}"
    assert "50 rows\n" == run(python, "-c", program, cwd=tmp_path)


def test_plugin_of_an_editable_install(sdist: Path, tmp_path: Path) -> None:
    """The tests run against a checkout in any directory."""
    built = tmp_path / "built"
    built.mkdir()
    run(sys.executable, "-c", BUILD, "build_editable", str(built), cwd=sdist)
    [wheel] = built.glob("*.whl")
    python = str(environment_with(wheel, tmp_path / "fresh"))
    assert f"{sdist / 'hraft' / '__init__.py'} ['hraft.server.tap']\n" == run(python, "-c", LIST_PLUGINS, cwd=tmp_path)


def test_plugin_of_a_checkout(tmp_path: Path) -> None:
    """`twist` finds the plugin with PYTHONPATH, or if the checkout is the current directory."""
    expected = f"{ROOT / 'hraft' / '__init__.py'} ['hraft.server.tap']\n"
    assert expected == run(sys.executable, "-c", LIST_PLUGINS, cwd=tmp_path, python_path=str(ROOT))
    assert f"hraft {hraft.__version__}\n" == run(sys.executable, "-m", "twisted", "hraft", "--version", cwd=ROOT)


def test_plugin_is_lazy() -> None:
    """`twist --help` imports every plugin, so a broken or slow one would affect all users of Twisted."""
    script = "import sys, twisted.plugins.hraft_plugin; print(sorted(name for name in sys.modules if name.startswith('hraft')))"
    assert "[]\n" == run(sys.executable, "-c", script, cwd=ROOT)
