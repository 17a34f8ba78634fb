"""How many programs does one cluster carry? Each has its own client, a mirror, and a key with a lease.

`command` has the options, `phases` measures and judges, `nodes` runs the cluster, and `crowd` runs the processes of the programs.
Each of these is a `worker` with many `programs`. It gets a job and sends reports, which are in `messages`. Only for Linux.
"""
