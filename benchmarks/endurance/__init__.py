"""`python -m benchmarks endurance`: clients that stay connected to three real nodes during failures (docs/internals/testing.md).

| file | job |
| --- | --- |
| `rounds.py` | what happens in which order, and how often |
| `calls.py` | the kinds of calls. Add a new one to `CALLS` |
| `workload.py` | repeats the calls of one client until they succeed, and follows its watch |
| `checks.py` | what must never happen, without I/O |
| `probes.py` | single situations at the limits, and the known faults that they show |
| `one_connection.py` | the longest of them |
| `driver.py`, `*_driver.py` | the same methods for each client |
| `nodes.py` | the nodes, and their failures |
| `usage.py` | memory, open files and traffic |

The three Python clients, a plain HTTP connection and aetcd, a client of etcd, stay connected to three real nodes, and make every
kind of call in `benchmarks/endurance/calls.py`: first alone, and then with 100 tasks each. In each round, the leader is killed
twice, the majority is lost for ten seconds, and the nodes take snapshots. One node is never killed. The exit status is 1 if

- a call has not succeeded after two minutes in which all nodes ran,
- an acknowledged write or an event is missing, a count is wrong, a lock has too many holders, or a period of a job runs twice,
- the hashes of the nodes' states differ, or a node stops or logs a traceback,
- open files remain after the clients are closed, or memory or open files grow in each third of a run with at least six rounds. Of
  the clients, only the Python objects count, because the native part of gRPC grows by itself.

Then probes try single limits; the long ones only with `--minutes`.
"""
