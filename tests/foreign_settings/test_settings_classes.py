"""Keys change the settings classes of real packages as documents do. Run with `tox -e foreign-settings`."""

import base64
import json
import os
import pkgutil
import sys
from pathlib import Path
from unittest import mock

import pytest

from tests.foreign_settings.documents import FILE, FOLDER, smallest_document
from tests.foreign_settings.judge import Judge
from tests.support.failures import FAILURES_FILE

#: Each class, with the number of its fields that the judge can set in the version of packages.txt.
CLASSES = {
    "anaconda_auth.config:AnacondaAuthConfig": 23,
    "anta.settings:AntaRunnerSettings": 2,
    "apify:Configuration": 76,
    "authx:AuthXConfig": 52,
    "bumpversion.config.models:Config": 46,
    "copier._settings:SettingsModel": 2,
    "crawlee.configuration:Configuration": 14,
    "datamodel_code_generator.config:GenerateConfig": 324,
    "docling.datamodel.accelerator_options:AcceleratorOptions": 3,
    "docling.datamodel.pipeline_options:PdfPipelineOptions": 123,
    "docling.datamodel.settings:AppSettings": 15,
    "fastapi_mail:ConnectionConfig": 15,
    "fastmcp.mcp_config:MCPConfig": 19,
    "fastmcp.settings:Settings": 35,
    "hatchet_sdk.config:ClientConfig": 45,
    "infrahub_sdk.config:Config": 32,
    "lmstudio:LlmLoadModelConfig": 18,
    "lmstudio:LlmPredictionConfig": 38,
    "mkdocstrings_handlers.python:PythonInputConfig": 109,
    "nonebot.config:Config": 10,
    "openapi_python_client.config:ConfigFile": 14,
    "posting.collection:RequestModel": 33,
    "posting.config:Settings": 37,
    "prefect.settings:Settings": 223,
    "rendercv.data.models.rendercv_settings:RenderCVSettings": 17,
    "scikit_build_core.settings.skbuild_model:ScikitBuildSettings": 48,
    "stac_fastapi.types.config:ApiSettings": 9,
    "tiled.server.settings:Settings": 22,
    "weaviate.config:AdditionalConfig": 15,
}
_CLAIMS = {"sub": "tenant", "server_url": "https://example.org", "grpc_broadcast_address": "example.org:1"}
#: The values that the validators of a class need, beside its required fields.
NEEDED = {
    "bumpversion.config.models:Config": {"serialize": ["{major}"]},
    "hatchet_sdk.config:ClientConfig": {"token": f"ey.{base64.urlsafe_b64encode(json.dumps(_CLAIMS).encode()).decode()}.x"},
}
_CONTACTS = {"socket.connect", "socket.sendto", "socket.getaddrinfo", "socket.gethostbyname"}


@pytest.fixture(scope="module")
def trespasses(tmp_path_factory):
    """Give the packages an empty home and environment. Refuse and collect their contacts, and their writes elsewhere."""
    home = tmp_path_factory.mktemp("home").resolve()
    (home / FILE).touch()
    (home / FOLDER).mkdir()
    found, is_watching = [], True

    def watch(event, arguments):
        is_write = event == "os.mkdir" or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR))
        if not is_watching or not (is_write or event in _CONTACTS) or isinstance(arguments[0], int):
            return
        if is_write and arguments[0] in (os.devnull, FAILURES_FILE):
            return
        if is_write and Path(os.fsdecode(arguments[0])).resolve().is_relative_to(home):
            return
        found.append((event, arguments))
        raise PermissionError(f"the test does not allow {event}")

    sys.addaudithook(watch)
    variables = dict.fromkeys(("HOME", "PATH", "TMPDIR"), str(home))
    with pytest.MonkeyPatch.context() as patch, mock.patch.dict(os.environ, variables, clear=True):
        patch.chdir(home)
        patch.setattr("tempfile.tempdir", str(home))
        patch.setattr("sys.dont_write_bytecode", True)
        patch.setattr("resource.setrlimit", lambda *_: None)  # A field of anta lowers the limit of file descriptors.
        yield found
        is_watching = False


@pytest.fixture(params=CLASSES)
def name(request, trespasses):
    trespasses.clear()
    os.environ.pop("PYTEST_CURRENT_TEST", None)
    yield request.param
    assert [] == trespasses


def judge_of(name):
    model = pkgutil.resolve_name(name)
    return Judge(model, smallest_document(model, NEEDED.get(name, {})))


@pytest.mark.timeout(900)  # The largest class takes most of a minute on an idle machine.
def test_each_field_follows_its_key_or_the_key_is_named(name):
    judge = judge_of(name)
    judge.set_each_field()
    sys.stdout.write(f"whole documents: {', '.join(judge.import_whole_documents())}\n")
    sys.stdout.write(f"{len(judge.fields)} fields, {judge.documents_count} documents, {len(judge.announced)} announced\n")
    sys.stdout.writelines(f"{case}\n" for case in judge.announced)  # `pytest -rP` shows them.
    assert [] == judge.silent
    assert [] == judge.refused
    assert CLASSES[name] <= len(judge.fields)


def test_an_unknown_key_changes_nothing_unless_the_model_keeps_it(name):
    judge = judge_of(name)
    judge.add_unknown_keys()
    assert [] == judge.silent + judge.announced + judge.refused
    assert 0 < judge.documents_count
