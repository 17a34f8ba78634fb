"""An admin who restores a backup into the running cluster, with the plan and the steps of `hraft restore`."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing

from hraft.cli.backup.restore_plan import RestoreOptions, RestorePlan
from hraft.cli.backup.restore_steps import RestoreSteps, parts_of, read_conditions
from hraft.cli.backup.store_copy import Copy
from hraft.client.credentials import Credentials
from hraft.client.errors import LeaseLost, OutcomeUnknown, Refused, Unavailable
from hraft.errors import BadCommand, NotLeader, ProposalDropped
from hraft.errors import OutcomeUnknown as ProposalUnknown
from hraft.kv.commands import RemoveUser, SetUser, encode_command
from hraft.kv.users import User
from hraft.simulation.hosting.client_driver import SimulatedClient, SimulatedDriver
from hraft.simulation.hosting.event_loop import EventLoop
from hraft.simulation.machine.network import links_between
from hraft.simulation.machine.node import SimulatedNode
from hraft.simulation.machine.trace import Violation
from tests.worlds.clients.routes import BALANCER
from tests.worlds.clients.world import ADMIN, ClientWorld

#: The Unix time at which a run begins. The numbers after a restore come from the clock.
_EPOCH_SECONDS = 1_800_000_000
#: This is shorter than in the real command, so that a second attempt fits into the run.
_UPLOAD_TTL_SECONDS = 6
_PARTS_COUNT = 10
#: The share of attempts that meet each of the faults that are aimed at a phase of the restore.
_FAULT_SHARE = 0.25
#: The number of attempts that meet such faults.
_DISTURBED_ATTEMPTS_COUNT = 2
#: Parts of the messages of the refusals that faults can cause. Any other refusal fails the run.
_EXPECTED_REFUSALS = (
    "another restore",
    "the restore's lease has ended",
    "belongs to another cluster",
    "run the new version",
    "lease_not_found",
)


class RestoreAdmin:
    """`restart` crashes a node, and starts it again a moment later. `loops` closes the event loops of the admin's commands."""

    def __init__(self, world: ClientWorld, loops: ExitStack, restart: Callable[[SimulatedNode], None]) -> None:
        self._world = world
        self._loops = loops
        self._restart = restart
        self._random = world.stream(ADMIN)

    def copy(self) -> Copy:
        """Return a backup of the present data."""
        history = self._world.history
        return Copy(self._world.cluster_id, history.index, history.store.restored(history.store.snapshot()))

    def add_users(self) -> None:
        self._submit(SetUser(User("leaver", "read"), 0))
        self._submit(SetUser(User("careless", "read", tokens=("sha256$" + "0" * 64,)), 0))

    def revoke_access(self) -> None:
        """Remove one user, and revoke the token of another."""
        self._submit(RemoveUser("leaver"))
        if user := self._world.history.store.users.get("careless"):
            self._submit(SetUser(User("careless", "read"), user.index))

    def _submit(self, command: SetUser | RemoveUser) -> None:
        def submit(node: SimulatedNode) -> None:
            response = node.service.submit(encode_command(command))
            response.addErrback(lambda failure: failure.trap(BadCommand, NotLeader, ProposalUnknown, ProposalDropped))
            response.addErrback(self._world.report_failure)

        if leader := self._world.leader():
            leader.running.process.callLater(0, submit, leader)

    async def restore(self, backup: Copy) -> None:
        """Run the command until the data is replaced, or until an offline restore has replaced the cluster."""
        world = self._world
        cluster_id = world.cluster_id
        finished_count = world.restores.finished_count
        attempts_count = 0
        while world.restores.finished_count == finished_count and world.cluster_id == cluster_id:
            attempts_count += 1
            loop = self._loops.enter_context(closing(EventLoop(world.clock, world.report_error)))
            command = _Command(world, loop, self._restart, attempts_count <= _DISTURBED_ATTEMPTS_COUNT)
            loop.spawn(command.run(backup, self.copy()))
            while not command.has_ended:
                await asyncio.sleep(0.1)
            await asyncio.sleep(self._random.uniform(0.5, 2))


class _Command:
    """One run of `hraft restore`, in a process of its own."""

    def __init__(self, world: ClientWorld, loop: EventLoop, restart: Callable[[SimulatedNode], None], has_faults: bool) -> None:
        self.has_ended = False
        self._world = world
        self._loop = loop
        self._restart = restart
        self._has_faults = has_faults
        self._random = world.stream(f"{ADMIN}/{world.clock.now}")
        hosts = [BALANCER] if world.plan.way in ("balancer", "hidden") else list(world.nodes)
        driver = SimulatedDriver(world.servers, loop, ADMIN)
        endpoints = [f"{host}:11000" for host in hosts]
        self._client = SimulatedClient(driver, endpoints, deadline_seconds=10, credentials=Credentials.of_token(ADMIN))
        self._client._caller.log.is_enabled = False

    async def run(self, backup: Copy, present: Copy) -> None:
        try:
            await self._replace_data(RestorePlan(backup, present, RestoreOptions()))
        except (Unavailable, OutcomeUnknown, LeaseLost, Refused) as error:
            self._world.tell(f"the restore has failed: {error!r}")
            if isinstance(error, Refused):
                if not any(reason in str(error) for reason in _EXPECTED_REFUSALS):
                    raise
                self._world.marks["a second restore was refused"] += "another restore is running" in str(error)
        self.has_ended = True
        await self._client.close()

    async def _replace_data(self, plan: RestorePlan) -> None:
        world, caller = self._world, self._client._caller
        async with self._client.lease(_UPLOAD_TTL_SECONDS) as lease:
            conditions = await read_conditions(caller)
            first_step = plan.first_step(lease.id, _EPOCH_SECONDS + conditions.time_seconds)
            world.tell(f"the admin sends {first_step}")
            world.restores.backups[lease.id] = plan.backup.store
            steps = RestoreSteps(caller, plan.present.cluster_id, first_step)
            self._crash_leader("at the beginning of a restore")
            await steps.begin()

            lines = list(plan.lines(first_step))
            parts = list(parts_of(lines, 1 + sum(map(len, lines)) // _PARTS_COUNT))
            disturbed_number = self._random.randrange(_PARTS_COUNT)
            self._isolate_follower()
            for number, part in enumerate(parts):
                if number == disturbed_number:
                    self._crash_leader("during an upload")
                    self._crash_command("during an upload")
                await steps.upload(part)
                await asyncio.sleep(self._random.uniform(0, 0.8))

            self._crash_leader("in the last steps of a restore")
            self._crash_command("in the last steps of a restore")
            await steps.finish()
            if world.history.store.revision < first_step.revision and world.cluster_id == plan.present.cluster_id:
                raise Violation("a restore that reports success has replaced the data", str(first_step))

    # --- faults ----------------------------------------------------------------------------------

    def _is_due(self, share: float = _FAULT_SHARE) -> bool:
        return self._has_faults and self._random.random() < share

    def _soon(self, fault: Callable[[], None]) -> None:
        """Inject a fault at a random moment of the next few requests."""
        self._world.clock.schedule(self._random.uniform(0, 0.08), None, fault)

    def _crash_leader(self, phase: str) -> None:
        def crash() -> None:
            if leader := self._world.leader():
                self._world.marks[f"the leader crashed {phase}"] += 1
                self._restart(leader)

        if self._is_due():
            self._soon(crash)

    def _crash_command(self, phase: str) -> None:
        def crash() -> None:
            self._world.tell("the admin's command is killed")
            self._world.marks[f"the command was killed {phase}"] += 1
            self._loop.freeze()
            self.has_ended = True

        if self._is_due(_FAULT_SHARE / 2):
            self._soon(crash)

    def _isolate_follower(self) -> None:
        """Cut off a follower for so long that it needs a snapshot, either during the upload or after the restore."""
        world = self._world
        followers = [name for name, node in world.nodes.items() if node is not world.leader()]
        if not followers or not self._is_due(2 * _FAULT_SHARE):
            return
        follower = self._random.choice(followers)
        links = links_between([follower], [name for name in world.nodes if name != follower])

        def heal() -> None:
            world.network.restore_links(links)
            world.active.remove("partition")

        world.tell(f"FAULT partition during the upload ({follower})")
        world.disturbances_count += 1
        world.active.add("partition")
        world.network.cut_links(links)
        world.clock.schedule(self._random.choice((2.5, 2.5, 8.0)), None, heal)
