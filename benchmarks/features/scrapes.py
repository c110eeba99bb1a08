"""`python -m benchmarks.features.scrapes`: what it costs a server to be asked for its metrics.

Throughput varies by more than that from one second to the next. So this measures the processor time
of a scrape, in which the server's one loop does nothing else.
"""

from __future__ import annotations

from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import anyio
import psutil

import folkmoot
from folkmoot.cli.local.processes import free_ports, local_cluster
from folkmoot.transport.credentials import Credentials

SCRAPES = 300
QUEUES = 100_000
QUEUES_PER_CLIENT = 2000


async def fill(url: str, queues: int) -> None:
    """Create queues with one ready job each."""
    for first in range(0, queues, QUEUES_PER_CLIENT):
        async with folkmoot.open(url) as cluster, anyio.create_task_group() as tasks:
            for number in range(first, first + QUEUES_PER_CLIENT):
                tasks.start_soon(cluster.queue(f"queue/{number}").put, number)


def cost_s(*, tls: bool, queues: int = 0) -> tuple[float, float]:
    """Return the server's processor time for the first scrape, and for each later one."""
    with local_cluster(nodes=1, port=0, tls=tls) as cluster:
        (server,), (port,) = cluster.servers, free_ports(1)
        with server.config_path.open("a") as file:
            file.write(f'\n[admin]\nlisten = "127.0.0.1:{port}"\n')
        cluster.start()
        anyio.run(cluster.wait_ready, 20)
        anyio.run(fill, cluster.url, queues)
        context = Credentials(cluster.certificate).current().client if cluster.certificate else None
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        process = psutil.Process(server.pid)
        used_s = [sum(process.cpu_times()[:2])]
        for _ in range(1 + SCRAPES):
            with opener.open(f"{'https' if tls else 'http'}://127.0.0.1:{port}/metrics") as answer:
                assert f'folkmoot_jobs{{state="ready"}} {queues}.0' in answer.read().decode()
            used_s.append(sum(process.cpu_times()[:2]))
        return used_s[1] - used_s[0], (used_s[-1] - used_s[1]) / SCRAPES


def main() -> None:
    for name, queues in ("plain", 0), ("TLS", 0), (f"{QUEUES:,} queues", QUEUES):
        first_s, each_s = cost_s(tls=name == "TLS", queues=queues)
        print(
            f"{name}: {1000 * each_s:.1f} ms a scrape; one in 15 s is {each_s / 15:.3%} of a core"
            + (f"; {1000 * first_s:.0f} ms if every queue has changed" if queues else "")
        )


if __name__ == "__main__":
    main()
