"""One synced write that reaches 1, 100 or 1,000 watchers, beside etcd and Redis (Linux only).

Each system has one server, and one process in which every watcher has its own connection. The next
write starts when the last watcher has the event. A peer that is not installed is skipped. Results
are saved in benchmarks/results/. TMPDIR selects the disk.
"""

from __future__ import annotations

import resource
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness import baseline, redis_server, report
from benchmarks.harness.processes import HOST, Processes, client_process, free_ports
from benchmarks.one_host import rounds


def start_folkmoot(stack: ExitStack, folder: str, system: str) -> tuple[str, int]:
    return f"shared://{folder}", stack.enter_context(rounds.shared_server(system, folder))


def start_redis(stack: ExitStack, folder: str, system: str) -> tuple[str, int]:
    client = stack.enter_context(redis_server.running(folder, redis_server.SYNCED))
    return redis_server.socket_path(folder, redis_server.SYNCED), client.info()["process_id"]


def start_etcd(stack: ExitStack, folder: str, system: str) -> tuple[str, int]:
    client, peer = (f"http://{HOST}:{port}" for port in free_ports(2))
    command = [
        "etcd", "--data-dir", f"{folder}/data", "--initial-cluster", f"default={peer}",
        "--listen-client-urls", client, "--advertise-client-urls", client,
        "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
    ]  # fmt: skip
    servers = Processes(Path(folder))
    stack.callback(servers.kill_all)
    servers.start(0, command)
    return client.removeprefix("http://"), servers.children[0].pid


SERVERS = {"folkmoot": start_folkmoot, "redis": start_redis, "etcd": start_etcd}
"""Each function starts a server, and returns its address and process ID."""


def start(stack: ExitStack, folder: str, system: str, count: int) -> rounds.Turn:
    address, pid = SERVERS[rounds.product(system)](stack, tempfile.mkdtemp(dir=folder), system)
    command = [*baseline.python(system), "-m", "benchmarks.one_host.watchers"]
    watchers = stack.enter_context(client_process([*command, system, address, str(count)]))

    def turn(seconds: float) -> rounds.Figures:
        print(seconds, file=watchers.stdin, flush=True)
        return rounds.reply(watchers)

    return rounds.with_cpu(turn, [watchers.pid], [pid])


def measure(results: report.Results, folder: str, rows: list[str], peers: list[str]) -> None:
    for row in rows:
        count = int(row.removeprefix("watchers-"))
        with ExitStack() as stack:
            systems = rounds.systems_of(row, peers)
            turns = {system: start(stack, folder, system, count) for system in systems}
            rounds.alternate(results, row, turns)


def main() -> None:
    arguments = rounds.parser("events", __doc__, list(report.EVENTS)).parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files_max, 65536), files_max))
    rounds.run(measure, arguments, arguments.only, rounds.installed(["etcd", "redis"]))


if __name__ == "__main__":
    main()
