"""`python -m benchmarks.scrapes`: what it costs a server to be asked for its metrics.

Throughput varies by more than that from one second to the next. So this measures the processor time
of a scrape, in which the server's one loop does nothing else.
"""

from __future__ import annotations

from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import anyio
import psutil

from folkmoot.cli.local.processes import free_ports, local_cluster
from folkmoot.transport.credentials import Credentials

SCRAPES = 300


def cost_s(*, tls: bool) -> float:
    """Return the server's processor time for each scrape, with what it does anyway meanwhile."""
    with local_cluster(nodes=1, port=0, tls=tls) as cluster:
        (server,), (port,) = cluster.servers, free_ports(1)
        with server.config_path.open("a") as file:
            file.write(f'\n[admin]\nlisten = "127.0.0.1:{port}"\n')
        cluster.start()
        anyio.run(cluster.wait_ready, 20)
        context = Credentials(cluster.certificate).current().client if cluster.certificate else None
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        process = psutil.Process(server.pid)
        before_s = sum(process.cpu_times()[:2])
        for _ in range(SCRAPES):
            with opener.open(f"{'https' if tls else 'http'}://127.0.0.1:{port}/metrics") as answer:
                answer.read()
        return float(sum(process.cpu_times()[:2]) - before_s) / SCRAPES


def main() -> None:
    for name in "plain", "TLS":
        each_s = cost_s(tls=name == "TLS")
        print(
            f"{name}: {1000 * each_s:.1f} ms a scrape; one in 15 s is {each_s / 15:.3%} of a core"
        )


if __name__ == "__main__":
    main()
