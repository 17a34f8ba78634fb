"""The client library: one implementation, and drivers for asyncio, Twisted and blocking programs (docs/client.md).

Import the public names from `hraft`. This package imports nothing by itself, so that scripts start fast.

Each of these layers imports only from the layers below it:

- `asyncio_client.py`, `twisted_client.py`, `blocking_client.py`: the three public clients, each with its driver
- `client.py`: what they share: it creates the recipes and mirrors, and closes them
- `blocking_handles/`, `movable_mirror.py`: the blocking forms of watches, recipes and mirrors, and what a fork does to them;
  mirrors that move in tests
- `isolation.py`: the list of clients that the pytest plugin moves to the node of each test
- `recipes/`, `mirrors/`: leases, locks, elections and jobs; live copies of keys, their cache, and typed settings
- `calls.py`, `watch.py`, `watch_stream.py`: one method for each route of the store, and watches
- `routing/`: scopes, the choice of a node, timeouts, retries, sessions and batches
- `wire/`: requests, responses and their JSON
- `drivers/`: all I/O and waiting: with aiohttp, with treq, or with sockets and threads
- `checkpoints.py`: the periods of jobs, and which keys record them
- `errors.py`, `results.py`, `transactions.py`, `credentials.py`: the values that programs pass and get

Each rule of docs/reference.md for the program around the client has one place: `Scope.end_with` for references,
`blocking_handles/forks.py` for forks, and `routing/callbacks.py` for callbacks.
"""

from functools import partial

from hraft.old_names import find_name

#: The previews had the public names here.
__getattr__ = partial(find_name, __name__)
