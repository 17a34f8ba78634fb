"""`python -m benchmarks.stalls.bystander PORT`: holds a lease of 5 s and makes small writes, until stdin is closed.

Prints a line when it has begun. At the end, it prints its longest write in seconds, and whether the lease has survived.
"""

import http.client
import json
import select
import sys
import time
from typing import Any

_TTL_SECONDS = 5
_INTERVAL_SECONDS = 0.05


def post(port: int, path: str, document: object) -> Any:
    """Make a call of etcd's JSON gateway, which both systems have. Return {} after an error."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("POST", path, json.dumps(document))
        response = connection.getresponse()
        return json.loads(response.readline()) if response.status == 200 else {}
    except OSError, ValueError, http.client.HTTPException:
        return {}
    finally:
        connection.close()


def main(port: int) -> None:
    lease = post(port, "/v3/lease/grant", {"TTL": _TTL_SECONDS})["ID"]
    print("holding", flush=True)
    longest_seconds = renewed_at = 0.0
    while not select.select([sys.stdin], [], [], _INTERVAL_SECONDS)[0]:
        began_at = time.monotonic()
        if began_at - renewed_at > _TTL_SECONDS / 3:
            renewed_at = began_at
            post(port, "/v3/lease/keepalive", {"ID": lease})
        post(port, "/v3/kv/put", {"key": "fg==", "value": "eA=="})
        longest_seconds = max(longest_seconds, time.monotonic() - began_at)
    print(json.dumps([longest_seconds, int(post(port, "/v3/lease/timetolive", {"ID": lease}).get("TTL", 0)) > 0]))


if __name__ == "__main__":
    main(int(sys.argv[1]))
