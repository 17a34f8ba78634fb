"""Worker processes on a simulated cluster, which crash, freeze and lose their connections."""

from random import Random

from hraft.simulation.hosting.client_driver import SimulatedClient, SimulatedDriver
from hraft.simulation.hosting.connections import Servers
from hraft.simulation.hosting.event_loop import EventLoop
from hraft.simulation.hosting.programs import ClientRoutes
from hraft.testing import Cluster

TTL_SECONDS = 5
#: The 200 seeds of each recipe. A commit runs only the last group.
SEED_GROUPS = [range(first, first + 5) for first in range(0, 200, 5)]
_FAULTS = ("crash", "freeze", "disconnect", "node crash", "partition", "no majority")


class Process:
    """One start of a worker, with its own event loop and client."""

    def __init__(self, workers, name):
        self.name = name
        self.address = f"{name}-{len(workers.processes)}"
        self.loop = EventLoop(workers.world.clock, workers.errors.append)
        self.driver = SimulatedDriver(workers.servers, self.loop, self.address)
        self.client = SimulatedClient(self.driver, [node.http_address for node in workers.world.members()])
        self.client._caller.log.is_enabled = False
        self.chance = Random(workers.chance.random())
        self.crashed_at = None
        #: The start and the end of each time in which the process was frozen or disconnected.
        self.absences = []


class Workers:
    """Runs `main(process)` in a process for each name, and starts a crashed process again."""

    def __init__(self, seed):
        self.chance = Random(seed)
        self.cluster = Cluster(seed)
        self.world = self.cluster._world
        self.servers = Servers(ClientRoutes(self.world, self.cluster._power_cuts))
        self.processes = []
        self.errors = []
        #: The start and the end of each fault of the nodes.
        self.outages = []
        self._mains = {}

    @property
    def now(self):
        return self.cluster.now

    def start(self, name, main):
        process = Process(self, name)
        self.processes.append(process)
        self._mains[name] = main
        process.task = process.loop.spawn(main(process))
        return process

    def advance(self, seconds):
        self.cluster.advance(seconds)
        if self.errors:
            raise self.errors[0]

    def until(self, condition, what):
        self.cluster.until(lambda: self.errors or condition(), what, 120)
        self.advance(0)

    def crash(self, process):
        """End a process without letting it clean up or close its connections."""
        process.crashed_at = self.now
        process.loop.freeze()
        self.servers.routes.disconnected.add(process.address)

    def disturb(self, names, faults_count=4):
        """Let faults happen one after the other, to the nodes and to the named workers."""
        for _ in range(faults_count):
            self.advance(self.chance.uniform(0, 3))
            seconds = self.chance.uniform(0.2, 2 * TTL_SECONDS)
            victim = self.chance.choice([each for each in self.processes if each.name in names and each.crashed_at is None])
            self._fault(self.chance.choice(_FAULTS), victim, seconds)

    def _fault(self, kind, victim, seconds):
        interval = self.now, self.now + seconds
        if kind == "crash":
            self.crash(victim)
            self.advance(seconds / 2)
            self.start(victim.name, self._mains[victim.name])
        elif kind == "freeze":
            victim.absences.append(interval)
            victim.loop.freeze()
            self.advance(seconds)
            victim.loop.thaw()
        elif kind == "disconnect":
            victim.absences.append(interval)
            self.servers.routes.disconnected.add(victim.address)
            self.advance(seconds)
            self.servers.routes.disconnected.remove(victim.address)
        else:
            self.outages.append(interval)
            first, second, _ = self.chance.sample(self.cluster.node_ids, 3)
            if kind == "node crash":
                self.cluster.crash(first, power=self.chance.random() < 0.5)
            elif kind == "partition":
                self.cluster.partition(first)
            else:
                self.cluster.partition(first, second)
            self.advance(seconds)
            self.cluster.heal()

    def close(self):
        for process in self.processes:
            process.loop.close()
            process.driver.close_connections()
