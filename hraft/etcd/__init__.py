"""The etcd 3.5 v3 API, which lets clients that were written for etcd use hraft (docs/integrate/etcd.md).

The main modules are:

    messages    the etcd API messages, and their JSON encoding
    service     the implementation of the calls, independent of JSON and HTTP
    errors      the etcd error codes and messages
    ranges      range reads, both on their own and inside `transactions`
    locks       the lock and election calls; `lock_queues` does the waiting, and `queue_order` searches the queues
    watch       the messages that watches send
    gateway     the HTTP routes /v3/..., which decode JSON requests and pass them to the service

The whole etcd API is in this package. Nothing else in hraft depends on it, except for the code that adds it to a node.
"""
