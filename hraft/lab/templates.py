"""The source of the Raft files that `hraft lab new` writes."""

from importlib.resources import files


def read_template(name: str) -> str:
    return (files("hraft.lab") / f"{name}.py").read_text("utf-8")


def raft_source(is_solved: bool, has_snapshots: bool) -> str:
    """Return the starter or the solution. With snapshots, two modules are joined, because a student's Raft is a single file."""
    source = read_template("solution" if is_solved else "starter")
    if not has_snapshots:
        return source
    source = source.replace("Entry, Node,", "Entry, InstallSnapshot, Node,")
    if is_solved:
        addition = read_template("snapshot_solution")
        return source.replace("class Raft(", "class BasicRaft(") + addition[addition.index("\n\nclass Raft(") :]
    addition = read_template("snapshot_starter")
    return source + addition[addition.index("\n    def ") :]
