"""One deployment for `test_rollback.py`, on whichever release Python imports.

    deployed_app.py URL LEDGER PART

It checks what earlier deployments recorded in the ledger. Then it uses every primitive under the
prefix PART, records the result, and keeps holding, waiting and watching until its input ends.
"""

import json
import sys
from pathlib import Path

import anyio
import old_data

import folkmoot
import folkmoot.sync


async def read(cluster, part, lease_id):
    return [
        await old_data.read(cluster, part),
        await old_data.read_since_0_2(cluster, part),
        await old_data.read_since_0_4(cluster, part),
        await old_data.read_since_0_5(cluster, part, lease_id),
    ]


def count_under_mutex(url, part):
    with folkmoot.sync.open(url) as cluster:
        for _ in range(20):
            with cluster.mutex("mutex"):
                value = cluster.value(f"{part}/under mutex")
                value.set((value.get() or 0) + 1)


async def wait_with_lease(cluster, part):
    await cluster.lock(f"{part}/leased/lock").acquire(lease=await cluster.lease(600))


async def main(url, ledger, part):
    recorded = json.loads(ledger.read_text()) if ledger.exists() else {}
    machines = [old_data.Tally] if url.startswith("shared:") else []
    config = folkmoot.ClientConfig(session_timeout_s=60)
    async with (
        folkmoot.open(url, config=config, machines=machines) as cluster,
        anyio.create_task_group() as tasks,
    ):
        for earlier, (lease_id, expected) in recorded.items():
            assert await read(cluster, earlier, lease_id) == expected, earlier
        async with anyio.create_task_group() as contenders:
            for _ in range(2):
                contenders.start_soon(anyio.to_thread.run_sync, count_under_mutex, url, part)
        assert await cluster.value(f"{part}/under mutex").get() == 40
        await old_data.write(cluster, part)
        await old_data._write_since_0_4(cluster, part)
        lease_id = await old_data._write_since_0_5(cluster, part)
        tasks.start_soon(wait_with_lease, cluster, part)
        await old_data.occupy(cluster, part, tasks)
        recorded[part] = lease_id, await read(cluster, part, lease_id)
        ledger.write_text(json.dumps(recorded))
        print("ready", flush=True)
        await anyio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        tasks.cancel_scope.cancel()


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], Path(sys.argv[2]), sys.argv[3])
