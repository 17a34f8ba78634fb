"""Count the bytecodes that a call costs a real client and three real nodes.

Unlike times, these counts do not depend on the load of the machine. The four processes take turns, so that only one of them runs
at a time. Their clocks advance only when the client lets time pass, and writes to the disk take no time. C code, the kernel and
waiting are not counted: `python -m benchmarks compare` measures those.
"""
