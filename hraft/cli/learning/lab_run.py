"""`hraft lab run`: runs a student's Raft as one node of a real cluster."""

import click


@click.command()
@click.argument("file")
@click.argument("name")
@click.option(
    "--nodes",
    "nodes_count",
    default=3,
    show_default=True,
    metavar="N",
    help="Number of nodes, from 1 to 9. One node needs the solution.",
)
@click.option(
    "--port", default=11100, show_default=True, metavar="PORT", help="Node nK serves HTTP on PORT + K, and AMP on PORT + 10 + K."
)
@click.option(
    "--dir", "directory", default="lab-data", show_default=True, metavar="DIR", help="Directory for the data of all nodes."
)
def run(file: str, name: str, nodes_count: int, port: int, directory: str) -> None:
    """Run your Raft in FILE as one node of a key-value store on localhost.

    NAME is n1, n2, and so on. Start each node in its own terminal, with the same options. The nodes serve POST /key, GET
    /key/KEY and DELETE /key/KEY. Only the leader accepts writes, and a write may have 1,000 bytes as JSON. Reads can be stale.
    Note that the command executes FILE as Python code.

    \b
    Example:
      hraft lab run raft.py n1
    """
    # The server imports Twisted, which the other commands of the lab do not need.
    from hraft.lab.server import StartError, serve

    try:
        serve(file, name, nodes_count, port, directory)
    except StartError as error:
        raise click.UsageError(str(error)) from error
