"""Worlds with real clients and the real HTTP API: `python -m hraft.simulation --clients`. They judge `hraft.client`.

- `plan` is what a seed determines in advance, `world` the cluster with its surroundings, and `faults` what goes wrong.
- `history` is what has really happened in the store. `truth` compares with it what programs are told.
- `calm` says when the cluster worked for a client, and `progress` what the client had to achieve in that time.
- `program` is one client with its checks, and `jobs` and `recipe_jobs` are what it does.
- `marks` are the situations that a run must have met. `run` runs one world, and reduces one that fails.
"""
