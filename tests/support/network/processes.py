"""The balancer and rolling restart tests with real server processes. Linux only; not part of CI.

    python -m tests.support.network.processes

Takes about four minutes, and exits with 1 if a lock is lost. Each process resolves names from a
temporary directory, and all traffic stays on loopback.
"""

import logging
import runpy
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from anyio.from_thread import start_blocking_portal

import folkmoot
import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests.support.network.loopback import black_hole, mock_getaddrinfo
from tests.support.network.proxy import relay
from tests.support.network.virtual import holders

NODES = (1, 2, 3)
KILLS = 20
DNS_LAG_S = 10
CLIENTS = 10
"""The number of clients of each kind: asyncio, trio and blocking."""


def resolve_from(folder):
    socket.getaddrinfo = mock_getaddrinfo(lambda name: [Path(folder, name).read_text()])


class NamedServers:
    def __init__(self, stack, *, is_firewalled=False):
        self.stack, self.ips, self.processes = stack, {}, {}
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.peer_port, self.port, closed_port = free_ports(3)
        self.advertised_port = closed_port if is_firewalled else self.port
        resolve_from(self.folder)
        for node in NODES:
            self.ips[node] = f"127.0.1.{node}"
            stack.enter_context(black_hole(self.ips[node], closed_port))
            self.publish(node)
            self.start(node)
        for node in NODES:
            self.wait_ready(node)

    def publish(self, node):
        (self.folder / "record").write_text(self.ips[node])
        (self.folder / "record").replace(self.folder / f"n{node}.test")

    def start(self, node):
        command = [sys.executable, "-m", __spec__.name, self.folder, "server", f"--node-id={node}"]
        command += [
            f"--member={n}=n{n}.test:{self.peer_port},n{n}.test:{self.advertised_port}"
            for n in NODES
        ]
        command += [f"--data-dir={self.folder / str(node)}", "--set=storage.fsync=false"]
        command += [f"--set=client_listen={self.ips[node]}:{self.port}"]
        command += [f"--set=peer_listen={self.ips[node]}:{self.peer_port}"]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.processes[node] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def wait_ready(self, node):
        """Wait until a server knows the leader, and return the leader."""
        url = f"folkmoot://{self.ips[node]}:{self.port}"
        for _ in range(60):
            with folkmoot.sync.open(url, config=folkmoot.ClientConfig(prefer_leader=False)) as one:
                one.wait_ready(60)
                status = one.status(timeout=10)
            if status["node_id"] == node and status["leader"]:
                return status["leader"]
            time.sleep(0.5)
        raise TimeoutError(f"server {node} is not ready")


def enter(stack, backend, manager):
    portal = stack.enter_context(start_blocking_portal(backend))
    return portal, stack.enter_context(portal.wrap_async_context_manager(manager))


def hold_locks(stack, url):
    """Return a function that counts the lost locks."""
    loops = [enter(stack, name, holders(url, CLIENTS, name)) for name in ("asyncio", "trio")]
    clusters = [stack.enter_context(folkmoot.sync.open(url)) for _ in range(CLIENTS)]
    grants = [one.lock(f"thread-{n}").acquire(timeout=30) for n, one in enumerate(clusters)]
    return lambda: sum(p.call(lost) for p, lost in loops) + sum(not one.held for one in grants)


def leader_kills(stack):
    servers = NamedServers(stack, is_firewalled=True)
    address, _ = stack.enter_context(
        relay(*(f"{ip}:{servers.port}" for ip in servers.ips.values()))
    )
    lost, leader = hold_locks(stack, f"folkmoot://{address}"), servers.wait_ready(1)
    for _ in range(KILLS):
        servers.processes[leader].kill()
        time.sleep(5)
        servers.start(leader)
        leader = servers.wait_ready(leader)
    return lost()


def rolling_restart(stack):
    servers = NamedServers(stack)
    lost = hold_locks(stack, "folkmoot://" + ",".join(f"n{n}.test:{servers.port}" for n in NODES))
    for node in NODES:
        servers.processes[node].terminate()
        servers.processes[node].wait()
        for port in (servers.port, servers.peer_port):
            stack.enter_context(black_hole(servers.ips[node], port))
        servers.ips[node] = f"127.0.2.{node}"
        servers.start(node)
        time.sleep(DNS_LAG_S)
        servers.publish(node)
        servers.wait_ready(node)
    time.sleep(5)
    return lost()


def main():
    logging.getLogger("folkmoot").setLevel(logging.ERROR)
    results = []
    print("| scenario | locks | lost |\n|---|--:|--:|")
    for scenario in (rolling_restart, leader_kills):
        with ExitStack() as stack:
            results.append(scenario(stack))
            print(f"| {scenario.__name__} | {3 * CLIENTS} | {results[-1]} |", flush=True)
    return any(results)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        resolve_from(sys.argv.pop(1))
        runpy.run_module("folkmoot", run_name="__main__")
    else:
        sys.exit(main())
