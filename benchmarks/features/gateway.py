"""The HTTP gateway beside etcd's JSON gateway, and its memory with 1,000 open streams.

    python -m benchmarks.features.gateway [--seconds 5] [--rounds 3]

Each system has three servers that sync to disk. One load generator drives both in turn, over 64
connections with a key each and 100-byte values. etcd is called on its leader. Needs etcd and Go.
"""

import argparse
import base64
import json
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import folkmoot.sync
from benchmarks.harness import report
from benchmarks.harness.processes import busy_percent, processor_name, rss_mib
from benchmarks.harness.systems import NODES, Etcd, Folkmoot, missing_go, wait_for
from folkmoot.core.protocol.address import parse_address
from folkmoot.runtime.system.descriptors import raise_limit

CONNECTIONS = 64
STREAMS = 1000
VALUE = "x" * 100


def request(line: str, document: object = None) -> str:
    body = "" if document is None else json.dumps(document)
    return f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n{body}"


def request_for(system: str, workload: str, key: str) -> str:
    if system == "folkmoot":
        path = f"/v1/maps/bench/keys/{key}"
        return request(f"PUT {path}", VALUE) if workload == "writes" else request(f"GET {path}")
    key, value = (base64.b64encode(text.encode()).decode() for text in (key, VALUE))
    if workload == "writes":
        return request("POST /v3/kv/put", {"key": key, "value": value})
    return request("POST /v3/kv/range", {"key": key})


def etcd_leader(etcd: Etcd) -> str | None:
    for address in map(etcd.server_address, range(NODES)):
        with closing(HTTPConnection(address, timeout=2)) as connection:
            connection.request("POST", "/v3/maintenance/status", "{}")
            status = json.load(connection.getresponse())
        if status.get("leader") == status["header"]["member_id"]:
            return address
    return None


@contextmanager
def gateway(url: str) -> Iterator[tuple[str, int]]:
    """Yield a gateway's address and process ID."""
    command = [sys.executable, "-m", "folkmoot", "gateway", "--json", "--listen", "127.0.0.1:0"]
    with subprocess.Popen([*command, "--url", url], stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        try:
            yield json.loads(child.stdout.readline())["gateway"].removeprefix("http://"), child.pid
        finally:
            child.terminate()


def compare(
    load: Path, addresses: dict[str, str], workload: str, seconds: float, rounds: int
) -> None:
    results: dict[str, list[dict[str, float]]] = {system: [] for system in addresses}
    for _ in range(rounds):
        for system, address in addresses.items():
            requests = [request_for(system, workload, f"key-{n}") for n in range(CONNECTIONS)]
            output = subprocess.check_output(
                [load, address, f"{seconds}s"], input=json.dumps(requests), text=True
            )
            results[system].append(json.loads(output))
    ours, theirs = ([run["per_s"] for run in runs] for runs in results.values())
    p99 = [statistics.median(run["p99_ms"] for run in runs) for runs in results.values()]
    title = f"{workload} per second (p99 {p99[0]:.0f} ms against {p99[1]:.0f} ms)"
    print(report.peer_lines(title, ours, {"etcd": theirs}))


def memory_with_streams(url: str, address: str, pid: int) -> float:
    """Return the RSS after each stream, on a key of its own, has delivered a change."""
    with ExitStack() as stack, folkmoot.sync.open(url) as cluster:
        readers = []
        for key in range(STREAMS):
            link = stack.enter_context(socket.create_connection(parse_address(address), 30))
            link.sendall(request(f"GET /v1/maps/watched/events?key={key}").encode())
            readers.append(stack.enter_context(link.makefile("rb")))
        assert all(b"event: resync\n" in reader for reader in readers)
        cluster.map("watched").set_many(dict.fromkeys(map(str, range(STREAMS)), VALUE))
        assert all(b"event: set\n" in reader for reader in readers)
        return rss_mib(pid)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if reason := missing_go() or (not shutil.which("etcd") and Etcd.missing()):
        sys.exit(reason)
    raise_limit()
    Path("build").mkdir(exist_ok=True)  # the system's temporary directory may be in memory
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="build"))).absolute()
        source = Path(__file__).with_name("http_load") / "main.go"
        subprocess.run(["go", "build", "-o", root / "load", source], check=True)
        ours, etcd = Folkmoot(root / "folkmoot"), Etcd(root / "etcd")
        print(f"etcd {etcd.version}; {processor_name()}, {busy_percent()}% busy before the run")
        for system in (ours, etcd):
            stack.callback(system.stop)
            system.start()
        ours.leader()
        address, pid = stack.enter_context(gateway(ours.address()))
        addresses = {"folkmoot": address, "etcd": wait_for(lambda: etcd_leader(etcd), "etcd")}
        print(report.PEERS_HEADER)
        for workload in ("writes", "reads"):
            compare(root / "load", addresses, workload, options.seconds, options.rounds)
        memory = memory_with_streams(ours.address(), address, pid)
        print(f"gateway RSS with {STREAMS:,} streams: {memory:.0f} MiB")


if __name__ == "__main__":
    main()
