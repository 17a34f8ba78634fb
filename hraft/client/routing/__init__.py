"""Delivers each request to a node that can serve it. Start with the retry loop in `caller`.

- `endpoints`, `member_list`, `urls`: Which nodes are there, and which one is tried next?
- `exchange`, `batches`, `key_paths`: How does one request reach one node?
- `timeouts`, `probes`, `hedges`: When is a response late, and when does an attempt stop waiting for it?
- `overload`: Does a call without a response leave its node? When does a call or a watch wait longer, to spare a connection?
- `outcomes`, `sessions`: Was a write executed, and what makes its retry safe?
- `failures`: May a write be repeated? How long does a call pause, and when does it give up?
- `clusters`, `endpoint_check`, `own_writes`: Which cluster is this, and may the client switch to it?
- `scope`, `event_log`: What cancels a call, and what is logged?
"""
