"""`Selection`: which simulation run to execute, and the command line that reproduces it."""

from dataclasses import dataclass

from hraft.simulation.machine.world_config import WORLD_SECONDS, WorldConfig, draw_shape


@dataclass(frozen=True, slots=True)
class Selection:
    """Identifies a simulation run: a seed, and optional overrides of the parameters that the seed determines.

    A field that is None keeps the value chosen from the seed. `kinds` restricts the run to these kinds of faults; the seed still
    decides which of them are enabled.
    """

    seed: int
    seconds: float = WORLD_SECONDS
    nodes_count: int | None = None
    clients_count: int | None = None
    kinds: tuple[str, ...] | None = None

    def shape(self) -> WorldConfig:
        """Return all parameters of the selected simulation run."""
        given = {"nodes_count": self.nodes_count, "clients_count": self.clients_count, "kinds": self.kinds}
        return draw_shape(self.seed, self.seconds, **{name: value for name, value in given.items() if value is not None})

    def command(self) -> str:
        """Return the command line that reproduces this simulation run."""
        options = {
            "seconds": None if self.seconds == WORLD_SECONDS else f"{self.seconds:g}",
            "nodes": self.nodes_count,
            "clients": self.clients_count,
            "faults": None if self.kinds is None else ",".join(self.kinds) or "none",
        }
        given = [f" --{name} {value}" for name, value in options.items() if value is not None]
        return f"python -m tests.worlds --seed {self.seed}{''.join(given)}"
