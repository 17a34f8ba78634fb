"""Count the bytecodes that a call costs a real client and three real nodes.

Unlike times, these counts do not depend on the load of the machine. The four processes take turns, so that only one of them runs
at a time. Their clocks advance only when the client lets time pass, and writes to the disk take no time. C code, the kernel and
waiting are not counted: `python -m benchmarks compare` measures those. Each count is the lowest of several samples, so it also
leaves out rare work such as health checks.

counts.json records the counts of each module, for Python 3.14 with the libraries of constraints.txt. Other versions change the
counts, so check and update them with `tox -e cost`. `python -m benchmarks cost` only prints the counts and their changes.
"""
