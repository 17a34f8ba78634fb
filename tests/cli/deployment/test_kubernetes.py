"""`hraft deploy kubernetes` prints a manifest in which the options stay text. tests/release/integrations runs it."""

import json

import pytest
import yaml

from hraft.server.process.memory_limit import MemoryShares
from tests.cli.cli_doubles import run

MIB = 1024 * 1024


def printed(*options):
    result, out = run(None, "deploy", "kubernetes", "--image", "hraft:1", *options)
    assert 0 == result.exit_code, result.output
    return out


def objects(*options):
    return list(yaml.safe_load_all(printed(*options)))


@pytest.mark.parametrize(("name", "namespace", "image"), [("no", "123", "1.0"), ("null", "1e3", "12:30"), ("true", "on", "a@b")])
def test_options_stay_text(name, namespace, image):
    """Without quotes, YAML would read these as numbers, booleans and null."""
    options = ("--name", name, "--namespace", namespace, "--image", image, "--size", "2Ti")
    *_, stateful_set = cluster = objects(*options)
    claim, pod = restore = objects(*options, "--restore")
    assert [name, f"{name}-peers", name, name] == [each["metadata"]["name"] for each in cluster]
    assert {namespace} == {each["metadata"]["namespace"] for each in cluster + restore}
    assert {name} == {each["metadata"]["labels"]["app.kubernetes.io/instance"] for each in [*cluster, claim]}
    assert {image} == {each["spec"]["containers"][0]["image"] for each in (stateful_set["spec"]["template"], pod)}
    assert "2Ti" == claim["spec"]["resources"]["requests"]["storage"]
    assert claim["spec"] == stateful_set["spec"]["volumeClaimTemplates"][0]["spec"]
    assert "${" not in json.dumps(cluster + restore)


@pytest.mark.parametrize("option", ["--name", "--namespace", "--image", "--size", "--replicas", "--quota-mib"])
@pytest.mark.parametrize("value", ["", "a\n", "a\nkind: Pod", 'a"', "a\\", "$(POD_NAME)", "a b", "-a", "a" * 600])
def test_values_that_kubernetes_would_misread(option, value):
    """They are usage errors that name the option, and nothing reaches kubectl."""
    result, out = run(None, "deploy", "kubernetes", "--image", "hraft:1", f"{option}={value}")
    assert (2, "") == (result.exit_code, out)
    assert option in result.output


@pytest.mark.parametrize("quota_mib", [1, 35, 36, 401, 629, 630, 970, 5066, 1024 * 1024])
def test_the_memory_fits_the_quota(quota_mib):
    """With less, the node would warn at each start, and could be killed while it receives a snapshot."""
    [container] = objects("--quota-mib", str(quota_mib))[-1]["spec"]["template"]["spec"]["containers"]
    memory_mib = int(container["resources"]["limits"]["memory"].removesuffix("Mi"))
    assert f"--quota-mib={quota_mib}" in container["args"]
    assert max(quota_mib, 35) * MIB == MemoryShares(memory_mib * MIB).quota_bytes


def test_pods_need_different_hosts_but_only_prefer_different_zones():
    pod = objects()[-1]["spec"]["template"]
    [hosts] = pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    [zones] = pod["spec"]["topologySpreadConstraints"]
    assert "kubernetes.io/hostname" == hosts["topologyKey"]
    assert ("topology.kubernetes.io/zone", "ScheduleAnyway") == (zones["topologyKey"], zones["whenUnsatisfiable"])
    assert pod["metadata"]["labels"] == zones["labelSelector"]["matchLabels"]


def test_more_nodes_have_the_same_pods():
    """Otherwise, scaling would restart all nodes, and new ones could start another cluster."""
    expected = objects()
    expected[-1]["spec"]["replicas"] = 5
    assert expected == objects("--replicas", "5")


def test_json():
    """As for all commands, the output is one object."""
    assert {"manifest": printed()} == json.loads(printed("--json"))
