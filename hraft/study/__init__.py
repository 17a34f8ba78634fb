"""`hraft study`: a student or a test drives the real Raft core by hand, with commands ("steps") such as `timeout n1`.

Nothing happens in the cluster unless a step causes it.

clients         the simulated clients, whose writes wait for a response
cluster         the nodes with their disks and messages, and the checks of Raft's guarantees
unsafe_cluster  a cluster with one rule of Raft removed, which reports the resulting safety violations
legend          explanations of the notation, each shown when its notation first appears
notation        formats messages and logs as text
page/           renders a recording as one HTML page
recording       records a run as a series of frames, with the times of its messages
rules           the rules of Raft that `--without` can remove
stage           runs the steps on the real Raft core
steps           the step parser and the network steps, which `hraft.lab` also uses
stories/        example scenarios: steps with comments. Indented lines are the expected output, which the tests check
views           the cluster interface that the steps, the table of nodes and the HTML page use
"""

from importlib.resources import files

#: The names of the stories (example scenarios) that teach Raft, in the order in which a student should read them.
LESSONS = (
    "election",
    "replication",
    "terms",
    "split-vote",
    "one-vote",
    "saved-vote",
    "up-to-date",
    "previous-entry",
    "partition",
    "own-term",
    "figure-8",
)


def stories() -> dict[str, str]:
    """Return the text of each story (example scenario) by name, with those in `LESSONS` first.

    The first line of each story tells the reader what to look out for.
    """
    paths = sorted((files(__name__) / "stories").iterdir(), key=lambda path: path.name)
    texts = {path.name.removesuffix(".txt"): path.read_text("utf-8") for path in paths if path.name.endswith(".txt")}
    return {name: texts[name] for name in (*LESSONS, *texts)}
