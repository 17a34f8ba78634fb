"""Run real nodes with faults, and check the history of their clients. `python -m tests.release.chaos --help`.

Six clients write and read keys of real nodes, with at most two random faults at once: `kill -9`, SIGSTOP, partitions, packet
loss, low bandwidth, restarts of all nodes, new nodes, and changed clocks (`--faults clock`, with libfaketime). Then all faults
end. Within a minute, a write must be acknowledged, all acknowledged writes must be on all nodes, and the history must be
linearizable. No node may have stopped by itself or logged a traceback. Otherwise, the exit status is 1, and the history, logs and
data remain.

With `--python-clients`, three programs also use hraft's own clients (`programs.py`), behind relays that lose responses
(`relays.py`). `model.py` checks their history, and `achievements.py` lists what they must have done. Until they have
done it, the cluster gets time to recover after each round of faults.

Packet loss needs root, iproute2 and nftables. The seed selects the faults, but not their exact times.
"""
