"""`hraft deploy kubernetes`: prints a manifest from a template in `hraft/deploy/`."""

import re
from collections.abc import Callable
from importlib import resources
from math import ceil
from string import Template
from typing import Final

import click

from hraft.cli.session import Session, offline, pass_session

MANIFEST: Final = "kubernetes.yaml"
RESTORE_MANIFEST: Final = "kubernetes-restore.yaml"


def _matching(pattern: str, advice: str) -> Callable[[click.Context, click.Parameter, str | None], str | None]:
    """Return a click callback that rejects an option value unless it matches `pattern`.

    The values are inserted into the YAML templates without escaping, so no pattern allows a character that is special inside a
    quoted YAML string.
    """

    def check(context: click.Context, option: click.Parameter, value: str | None) -> str | None:
        if value is not None and not re.fullmatch(pattern, value):
            raise click.BadParameter(f"{value[:100]!r}: use {advice}")
        return value

    return check


@click.command()
@click.option(
    "--image",
    required=True,
    callback=_matching(r"[A-Za-z0-9][A-Za-z0-9._:/@-]{0,511}", "the name of an image, such as registry.example/hraft:1"),
    help="Container image of hraft in your registry.",
)
@click.option(
    "--name",
    default="hraft",
    show_default=True,
    # The limit is 52 characters, because Kubernetes appends 11 to the name in a pod label, and a label may have at most 63.
    callback=_matching(
        r"[a-z]([a-z0-9-]{0,50}[a-z0-9])?", "up to 52 lowercase letters, digits and inner hyphens, starting with a letter"
    ),
    help="Name of the StatefulSet, and of the Service for clients.",
)
@click.option(
    "--namespace",
    default="default",
    show_default=True,
    callback=_matching(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", "up to 63 lowercase letters, digits and inner hyphens"),
    help="Namespace of all objects.",
)
# At most 5 replicas are allowed. With 7, for example, a split brain is possible: the first three pods could lose their volumes
# and start a new cluster, while the other pods still form a majority of the old cluster.
@click.option("--replicas", type=click.IntRange(3, 5), default=3, show_default=True, help="Number of nodes.")
@click.option(
    "--quota-mib",
    type=click.IntRange(1, 1024 * 1024),
    default=400,
    show_default=True,
    help="Storage quota in MiB. The memory of each pod is calculated from the quota.",
)
@click.option(
    "--size",
    default="10Gi",
    show_default=True,
    callback=_matching(r"[1-9][0-9]{0,5}[GT]i?", "an integer with Gi, Ti, G or T, such as 10Gi"),
    help="Size of each volume. Allow ten times the quota.",
)
@click.option(
    "--restore",
    is_flag=True,
    help="Print a manifest for restoring a backup instead: the first node's volume, and a pod for `hraft restore`.",
)
@pass_session
@offline
def kubernetes(
    session: Session, image: str, name: str, namespace: str, replicas: int, quota_mib: int, size: str, restore: bool
) -> None:
    """Print a manifest for `kubectl apply`.

    Without --restore, the manifest needs two Kubernetes Secrets, one for TLS and one for the users: see
    docs/operate/kubernetes.md.
    """
    template = (resources.files("hraft") / "deploy" / (RESTORE_MANIFEST if restore else MANIFEST)).read_text("utf-8")
    # Use `safe_substitute`, because `substitute` would reject the $(VARIABLE) references that are meant for Kubernetes.
    manifest = Template(template).safe_substitute(
        image=image,
        name=name,
        namespace=namespace,
        replicas_count=replicas,
        quota_mib=quota_mib,
        memory_mib=_memory_mib(quota_mib),
        size=size,
    )
    if session.printing.is_json:
        session.printing.document({"manifest": manifest})
    else:
        session.printing.raw(manifest.encode())


def _memory_mib(quota_mib: int) -> int:
    """Return the memory in MiB that a pod needs to hold a store of `quota_mib` safely.

    This is the inverse of `hraft.server.process.memory_limit.MemoryShares.quota_bytes`.
    """
    needed_mib = 3 * quota_mib + 160
    return max(400, needed_mib + min(ceil(needed_mib / 2), 1024))
