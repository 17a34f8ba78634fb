"""Lists the keys of a job until it is killed: `python -m benchmarks.features.lister JOB`, where JOB is a `Job` in JSON.

It prints a line after its first list.
"""

import asyncio
import json
import sys

from benchmarks.client_calls import Aetcd, Hraft
from benchmarks.features.scenario import Job


async def main(job: Job) -> None:
    client = Aetcd() if job.interface == "aetcd" else Hraft()
    await client.connect(job.port)
    print(await client.list(job.prefix.encode()), flush=True)
    while True:
        await client.list(job.prefix.encode())


if __name__ == "__main__":
    asyncio.run(main(Job(**json.loads(sys.argv[1]))))
