"""Take examples/shop through its life, with the commands of the manual, while customers keep ordering.

Each step begins with the state that the earlier steps have left, because the test looks for faults between features.
"""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.releases import PREVIOUS, unpack_source
from tests.support.pages import blocks_of
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import require
from tests.support.upgrades import replace
from tests.system.shop import checks
from tests.system.shop.customers import Customers
from tests.system.shop.deployment import Deployment, Instance, documented

pytestmark = pytest.mark.long

README = "examples/shop/README.md"
DEPLOYING = "docs/operate/deploying.md"
HISTORY = "docs/use/history.md"
RECOVERY = "docs/operate/backups.md"
SECRETS = "docs/operate/security.md#changing-secrets"
#: The data directory in the commands of the manual.
DATA = "/var/lib/hraft/main"
FIRST_PRICE_CENTS = 1200
PRICE_CENTS = 1300

# The patterns of the warnings that are right in each situation.
INVALID_PRICE = ("keeps its last good value: 'web/settings/price_cents'",)
RENAMED_PRICE = (
    "ignores 'web/settings/(price|unit)_cents'",
    "'web/settings/(price|unit)_cents': the model has no such field",
    "--prune deletes 'web/settings/(price|unit)_cents'$",
)
OLD_TOKEN = ("failed login",)
NODE_IS_DOWN = (
    "lost the connection to",
    "cannot reach .*, retrying",
    # A slowly starting node accepts connections that its peers have already given up.
    "refused a connection .*: closed by the other side before the handshake",
    "could not join the cluster yet",
    "startup is waiting for a leader",
)
OUTAGE = (*NODE_IS_DOWN, "no node serves requests", "lost the lock", "stepped down .*: no majority has responded")
NEW_CLUSTER = (*OUTAGE, "could not check --join", "this client has left cluster", "the job has run, and keeps its lock")


@pytest.fixture
def shop(cluster: ProcessCluster) -> Iterator[Deployment]:
    require("bash", shutil.which("bash"), "the commands of the manual need bash")
    with closing(Deployment(cluster)) as deployment:
        yield deployment


@pytest.fixture
def customers(shop: Deployment) -> Iterator[Customers]:
    with closing(Customers(shop.instances)) as made:
        yield made


@pytest.mark.timeout(1500)
@pytest.mark.usefixtures("may_block")
def test_the_shop_keeps_working_through_its_life(shop: Deployment, customers: Customers, tmp_path: Path) -> None:
    @contextmanager
    def step(warnings: tuple[str, ...] = (), *, price_cents: int = PRICE_CENTS, may_repeat_job: bool = False) -> Iterator[None]:
        """Check the shop after the block. `warnings` are the patterns of the warnings that the block may cause."""
        yield
        checks.check_shop(shop, customers, price_cents)
        lines = shop.new_log_lines()
        checks.check_warnings(lines, warnings)
        if not may_repeat_job:
            checks.check_single_reports(lines)

    with step(NODE_IS_DOWN, price_cents=FIRST_PRICE_CENTS):
        deploy(shop, unpack_source(PREVIOUS, tmp_path / "release"))
        customers.start()
    with step(NODE_IS_DOWN, price_cents=FIRST_PRICE_CENTS):
        upgrade_nodes(shop)
    with step():
        import_new_price(shop)
    with step(INVALID_PRICE):
        undo_invalid_price(shop, customers)
    with step():
        import_settings_from_backup(shop, customers)
    with step(RENAMED_PRICE, may_repeat_job=True):
        rename_price_and_roll_back(shop, customers)
    with step(OLD_TOKEN):
        rotate_token(shop)
    with step(OUTAGE, may_repeat_job=True):
        kill_leader(shop, customers)
    with step(NODE_IS_DOWN):
        replace_node(shop)
    with step(NEW_CLUSTER, may_repeat_job=True):
        restore_backup(shop, customers)
    with step(NEW_CLUSTER, may_repeat_job=True):
        recover_from_lost_quorum(shop)
    # The journal must have survived the restore and the recovery.
    with step(INVALID_PRICE):
        undo_invalid_price(shop, customers)

    customers.close()
    stop_instances(shop)
    checks.check_warnings(shop.new_log_lines(), ())


def deploy(shop: Deployment, release: Path) -> None:
    """Only the nodes run the earlier release."""
    shop.create_secrets()
    for node in shop.nodes:
        node.release = release
    shop.start_nodes(*shop.nodes)
    shop.as_admin(documented(DEPLOYING, "hraft users add web"))
    shop.as_admin(documented(DEPLOYING, "hraft users token web"))
    shop.send_token()
    shop.as_web(documented(README, "hraft import"))
    shop.as_admin(documented(DEPLOYING, "hraft history"))
    shop.start_instances()


def upgrade_nodes(shop: Deployment) -> None:
    for node in shop.nodes:
        replace(node, None)


def import_new_price(shop: Deployment) -> None:
    settings = shop.folder / "settings.toml"
    settings.write_text(settings.read_text().replace(str(FIRST_PRICE_CENTS), str(PRICE_CENTS)))
    shop.as_web(documented("docs/use/command-line.md", "hraft import settings.toml"))
    shop.as_web(documented("docs/use/flags.md", "hraft import flags.yaml"))
    shop.as_web(documented(README, "hraft import"))


def undo_invalid_price(shop: Deployment, customers: Customers) -> None:
    """The newest change in the history must be the wrong price, and not one of the later orders."""
    shop.as_web(documented(README, "price_cents free"))
    customers.wait_for_more_orders()
    checks.wait_for_settings_and_flags(shop, PRICE_CENTS, has_discount=False)

    listing = documented(HISTORY, "hraft history --prefix").splitlines()[0]
    newest = shop.as_web(listing).splitlines()[0]
    revision, _, user, key, old, new = newest.split("\t")
    assert ("web", "web/settings/price_cents", str(PRICE_CENTS), "free") == (user, key, old, new)
    shop.as_web(documented(HISTORY, "hraft undo", {"web/settings/colour": key, "4712": revision}))
    assert str(PRICE_CENTS) == shop.as_web("hraft get web/settings/price_cents").strip()


def import_settings_from_backup(shop: Deployment, customers: Customers) -> None:
    """The price goes back, but the orders since the backup stay."""
    shop.as_admin(documented(DEPLOYING, "hraft backup"))
    shop.as_web(documented(README, "price_cents 900"))
    customers.wait_for_more_orders()
    shop.as_web(documented(HISTORY, "before.json"))


def rename_price_and_roll_back(shop: Deployment, customers: Customers) -> None:
    """No order may get the default price. There is one rollback before the pruning, and one after it."""
    old, new = "price_cents", "unit_cents"
    releases = {name: shop.write_release(name) for name in (old, new)}
    importing, pruning = documented(README, "hraft import settings.toml").splitlines()
    running = dict.fromkeys(shop.instances, old)
    customers.wait_for_more_orders()
    earlier_orders = customers.confirmed()

    def check_prices() -> None:
        customers.wait_for_more_orders()
        for instance, name in running.items():
            assert PRICE_CENTS == instance.ask("GET", "/").json()["settings"][name]

    def run(command: str, name: str) -> str:
        output = shop.as_web(f"cd {releases[name].name}; {command}")
        check_prices()
        return output

    def roll_out(name: str, instances: list[Instance]) -> None:
        for instance in instances:
            with customers.paused():
                shop.restart_instance(instance, releases[name])
            running[instance] = name
            check_prices()

    run(importing, new)
    roll_out(new, shop.instances[:1])
    roll_out(old, shop.instances[:1])
    roll_out(new, shop.instances)
    assert f"--prune deletes 'web/settings/{old}'" in run(pruning, new)

    run(importing, old)
    roll_out(old, shop.instances)
    run(pruning, old)
    charged = {order["cents"] for number, order in customers.confirmed().items() if number not in earlier_orders}
    assert {PRICE_CENTS, PRICE_CENTS * 90 // 100} == charged


def rotate_token(shop: Deployment) -> None:
    old_login = {"Authorization": f"Bearer {shop.web_token.read_text().strip()}"}
    _, functions = blocks_of("operate/security.md", "Changing secrets")
    create, revoke = blocks_of("operate/security.md", "The token of a program")
    # `send_token` takes the place of `send`. The functions have an optional argument, which `set -u` would reject.
    beginning = f"set +u; umask 077\nssh() {{ cat '{shop.web_token}'; }}\nsend() {{ :; }}\n{functions}"
    shop.as_admin(beginning + create)
    shop.send_token()
    shop.as_admin(beginning + revoke)
    wait_until(
        lambda: all(node.ask("GET", "/v1/kv/web/orders/1", headers=old_login).status == 401 for node in shop.nodes),
        "all nodes reject the old token",
    )


def kill_leader(shop: Deployment, customers: Customers) -> None:
    leader, _ = leader_and_followers(shop)
    leader.kill()
    customers.wait_for_more_orders()
    shop.start_nodes(leader)


def replace_node(shop: Deployment) -> None:
    _, [node, _] = leader_and_followers(shop)
    lose(node)
    shop.as_admin(documented("docs/operate/members.md", "hraft members replace n2", {"n2.example:12000": node.node_id}))
    shop.start_nodes(node)


def restore_backup(shop: Deployment, customers: Customers) -> None:
    """The instances keep running, and must go back to the price of the backup. Only later orders may be lost."""
    saved_orders = customers.confirmed()
    shop.as_admin(documented(DEPLOYING, "hraft backup"))
    shop.as_web(documented(README, "price_cents 900"))
    checks.wait_for_settings_and_flags(shop, 900, has_discount=False)
    for node in shop.nodes:
        lose(node)
    customers.forget_all_except(saved_orders)

    first, *others = shop.nodes
    values = {DATA: first.directory, "$(hostname -f):12000": first.raft_address}
    shop.as_admin(documented(RECOVERY, f"hraft restore today.jsonl {DATA}", values))
    shop.start_nodes(first)
    shop.start_nodes(*others)


def recover_from_lost_quorum(shop: Deployment) -> None:
    """The leader survives, so no confirmed order may be lost. At first, the operator forgets the options for users."""
    survivor, others = leader_and_followers(shop)
    for node in others:
        lose(node)
    survivor.terminate()
    old = survivor.directory.rename(shop.folder / "old")
    shop.as_admin(documented(RECOVERY, "hraft recover $OLD", {"$OLD": old, DATA: survivor.directory}))

    shop.configure(survivor, has_users=False)
    assert not survivor.comes_up(), "the recovered node serves the orders without a login"
    survivor.wait_for_log("--auth is missing")
    shop.start_nodes(survivor)
    shop.start_nodes(*others)


def stop_instances(shop: Deployment) -> None:
    """An instance that is stopped removes its keys, and does not wait for its leases to expire."""
    for instance in shop.instances:
        instance.terminate()
    with checks.admin_client(shop) as store:
        assert 0 == store.count("web/services/")
        assert 0 == store.count("web/leaders/")


def leader_and_followers(shop: Deployment) -> tuple[Node, list[Node]]:
    with checks.admin_client(shop) as store:
        leader_id = wait_until(lambda: store.cluster().leader_id, "there is a leader")
    [leader] = [node for node in shop.nodes if node.node_id == leader_id]
    return leader, [node for node in shop.nodes if node is not leader]


def lose(node: Node) -> None:
    """Let a machine fail together with its disk."""
    node.kill()
    shutil.rmtree(node.directory)
