"""Runs of `hraft study` for tests."""

from random import Random

from hraft.study.stage import Stage
from hraft.study.steps import WrongStep, steps_in

NODES = ["n1", "n2", "n3"]


def play(text: str, without: str | None = None) -> tuple[Stage, str]:
    """Play a story, or steps with semicolons between them, up to the harm. Return the stage, and all that it has told."""
    stage, told = Stage(without), []
    for _, line in steps_in(text if "\n" in text else text.replace(";", "\n")):
        if not stage.harm:
            told += stage.play(line)
    return stage, "\n".join(told)


def random_step(chance: Random) -> str:
    """Return a step, with round trips on one link, because single messages rarely elect a leader."""
    one, other = chance.sample(NODES, 2)
    weights = {
        f"campaign {one}": 6,
        f"deliver {one}->{other} {other}->{one}": 16,
        f"deliver {one}->{other}": 3,
        f"deliver {one}": 2,
        f"drop {one}->{other}": 3,
        "drop": 1,
        f"reorder {one}->{other}": 3,
        f"duplicate {one}->{other}": 2,
        f"heartbeat {one}": 3,
        f"propose {one} {chance.choice('abcdef')}": 10,
        f"crash {one}": 1,
        f"restart {one}": 4,
        f"partition {one}": 1,
        "heal": 2,
        f"timeout {one}": 1,
        f"tick {one} 3": 3,
        f"pass-time {chance.randint(1, 15)}": 1,
        "settle": 5,
        f"snapshot {one}": 0.5,
        f"stall {one}": 0.3,
        f"save {one}": 1,
        "undo": 1,
    }
    return chance.choices(list(weights), list(weights.values()))[0]


def play_at_random(seed: int, steps_count: int, without: str | None = None) -> Stage:
    """Play so many steps that are possible, or up to the harm. With all rules, a broken invariant raises."""
    chance, stage = Random(seed), Stage(without)
    stage.play(f"entries-per-message {chance.choice([1, 4])}")
    stage.play("voters n1 n2 n3")
    for name in chance.sample(NODES, 2):  # Later, two candidates are rarely in the same term.
        stage.play(f"campaign {name}")
    while steps_count and not stage.harm:
        try:
            stage.play(random_step(chance))
            steps_count -= 1
        except WrongStep as error:
            if error.__cause__ and not without:
                raise
    return stage
