"""The v3 API of etcd 3.5, for clients that were written for etcd (docs/etcd.md).

    messages    the messages of etcd's API, and their JSON form
    service     what the calls do, independent of JSON and HTTP
    errors      the codes and texts of errors
    ranges      reads of keys, which `transactions` uses, too
    locks       the calls for locks and elections, which wait in `lock_queues` and search with `queue_order`
    watch       the messages of watches
    gateway     the HTTP paths /v3/..., which pass JSON to the service

Without this package, hraft has no etcd API. Nothing else depends on it, except for the line that adds it to a node.
"""
