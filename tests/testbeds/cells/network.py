"""A network namespace for each host, with the cell's own namespace as the router between them.

Packets are dropped while they are forwarded, so neither end is told. The cell's own questions are
not forwarded: they reach every server during a partition.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.testbeds.cells.system import run, wait_until

_subnets = itertools.count(1)
_tables = itertools.count(1)


class Host:
    def __init__(self, directory: Path) -> None:
        subnet = next(_subnets)
        self.ip, router, link = f"10.0.{subnet}.2", f"10.0.{subnet}.1", f"host{subnet}"
        namespace = directory / f".{link}"
        self.enter = "nsenter", f"--net={namespace}"
        """Put before a command to run it on this host."""
        namespace.touch()
        run("unshare", f"--net={namespace}", "true")
        outside = f"""link add {link} type veth peer name eth0 netns {namespace}
            address add {router}/24 dev {link}
            link set {link} up"""
        inside = f"""address add {self.ip}/24 dev eth0
            link set eth0 up
            link set lo up
            route add default via {router}"""
        run("ip", "-batch", "-", stdin=outside)
        run(*self.enter, "ip", "-batch", "-", stdin=inside)
        Path(f"/proc/sys/net/ipv4/conf/{link}/forwarding").write_text("1")

    def connections(self) -> list[tuple[str, str]]:
        """Return both ends, as ip:port, of each open TCP connection."""
        lines = run(*self.enter, "ss", "-Htn4", "state", "established").splitlines()
        return [(words[2], words[3]) for words in map(str.split, lines)]

    def forget(self, connections: Iterable[tuple[str, str]]) -> None:
        """Destroy this host's sockets of these connections."""
        chosen = " or ".join(f"( src {here} and dst {there} )" for here, there in connections)
        run(*self.enter, "ss", "--kill", "-tn4", chosen)


def of_hosts(pairs: Iterable[tuple[Host, Host]]) -> list[str]:
    return [f"ip saddr {sender.ip} ip daddr {receiver.ip}" for sender, receiver in pairs]


def of_connections(connections: Iterable[tuple[str, str]]) -> list[str]:
    match = "ip saddr {} tcp sport {} ip daddr {} tcp dport {}"
    return [
        match.format(*sender.split(":"), *receiver.split(":"))
        for ends in connections
        for sender, receiver in itertools.permutations(ends)
    ]


@contextmanager
def dropping(matches: Iterable[str]) -> Iterator[None]:
    """Drop the packets that match. Fails at the end unless the firewall has counted some."""
    table = f"fault{next(_tables)}"
    script = [
        f"add table ip {table}",
        f"add chain ip {table} cut {{ type filter hook forward priority 0; }}",
        *(f"add rule ip {table} cut {match} counter drop" for match in matches),
    ]
    run("nft", "-f", "-", stdin="\n".join(script) + "\n")
    yield
    wait_until(
        "the firewall drops a packet",
        lambda: re.search("packets [1-9]", run("nft", "list", "table", "ip", table)),
    )
    run("nft", "delete", "table", "ip", table)
