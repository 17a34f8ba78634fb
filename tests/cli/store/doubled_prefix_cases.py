"""Exports of Consul and etcd, and a store that has their keys."""

from base64 import b64encode

from tests.cli.store.import_doubles import Node

STORED = {"web/a": "1", "web/size": "1"}


def stored_node():
    node = Node()
    node.set(STORED)
    return node


def _encoded(text):
    return b64encode(text.encode()).decode()


def consul_export(pairs):
    return [{"key": key, "flags": 0, "value": _encoded(value)} for key, value in pairs.items()]


def etcd_export(pairs):
    kvs = [{"key": _encoded(key), "value": _encoded(value)} for key, value in pairs.items()]
    return {"header": {"cluster_id": 14841639068965178418, "revision": 3}, "kvs": kvs, "count": len(kvs)}
