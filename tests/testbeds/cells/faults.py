"""The faults. Each strikes, yields while it lasts, and heals; it fails unless it took effect.

A fault is given the servers in random order, its victim first.
"""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle, islice, permutations, product
from random import Random
from typing import Literal

import attrs

from folkmoot.cli.common.exits import ExitCode
from tests.testbeds.cells.network import dropping, of_connections, of_hosts
from tests.testbeds.cells.system import CellFailed, run, wait_until
from tests.testbeds.cells.testbed import FOLKMOOT, RESERVE_BYTES, Program, Server, Testbed


def none(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    yield


def _kill(programs: Sequence[Program]) -> None:
    for program in programs:
        program.process.kill()
    for program in programs:
        program.expect_end(-signal.SIGKILL)


def kill_all(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    with bed.impaired(down=servers):
        _kill(servers)
        yield
        for server in servers:
            server.start()


def kill(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    yield from kill_all(bed, servers[: bed.random.randint(1, 2)])


def pause(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    with bed.impaired(down=servers[:1]):
        servers[0].process.send_signal(signal.SIGSTOP)
        yield
        if servers[0].try_status():
            raise CellFailed(f"{servers[0].name} answers although it was paused")
        servers[0].process.send_signal(signal.SIGCONT)


def _between(some: Sequence[Program], others: Sequence[Program]) -> list[tuple[Program, Program]]:
    return [*product(some, others), *product(others, some)]


@contextmanager
def _cut(bed: Testbed, pairs: Sequence[tuple[Program, Program]]) -> Iterator[None]:
    """Drop what the first of each pair sends to the second."""
    with bed.impaired(cut=pairs), dropping(of_hosts(pairs)):
        yield


def isolate(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    with _cut(bed, _between(servers[:1], servers[1:])):
        yield


def halves(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """The first client stays with the minority, where a stale read would come from."""
    with _cut(bed, _between([*servers[:2], bed.clients[0]], servers[2:])):
        yield


def bridge(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """Only the last server reaches the others, so no other can have a majority."""
    with _cut(bed, list(permutations(servers[:-1], 2))):
        yield


def ring(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """Each server reaches its two neighbours: all see a majority, and no two the same."""
    apart = zip(servers, servers[2:] + servers[:2], strict=True)
    with _cut(bed, [pair for one, other in apart for pair in _between([one], [other])]):
        yield


def deafen(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    with _cut(bed, list(product(servers[1:], servers[:1]))):
        yield


def half_open(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """The victim forgets its connections, and the other ends are not told. New ones work."""
    connections = servers[0].connections()
    with bed.impaired(), dropping(of_connections(connections)):
        servers[0].forget(connections)
        if left := set(connections) & set(servers[0].connections()):
            raise CellFailed(f"`ss --kill` left {left}: the kernel needs CONFIG_INET_DIAG_DESTROY")
        yield


def silence_all(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """A firewall forgets these servers' connections, and neither end is told. New ones work."""
    connections = [one for server in servers for one in server.connections()]
    with bed.impaired(), dropping(of_connections(connections)):
        yield


def silence_connections(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    yield from silence_all(bed, servers[:1])


def clock_rate(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    rates = bed.random.sample([0.5, 2.0], 2) + [2 ** bed.random.uniform(-1, 1) for _ in servers[2:]]
    began = time.monotonic()
    for server, rate in zip(servers, rates, strict=True):
        server.clock.setting.rate = rate
    wait_until(
        f"the clock of {servers[0].name} runs at {rates[0]} times the rate",
        lambda: abs(_measure_rate(servers[0]) / rates[0] - 1) < 0.1,
    )
    yield
    for server in servers:
        server.clock.setting.rate = 1
    bed.notes.add("false clocks", began=began)


def _measure_rate(server: Server) -> float:
    uptime_s, began = server.status()["uptime_s"], time.monotonic()
    time.sleep(1)
    return float(server.status()["uptime_s"] - uptime_s) / (time.monotonic() - began)


def clock_jump(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """Wall clocks jump by up to a day either way; the victim's monotonic clock jumps ahead."""
    before = servers[0].status()
    for server in servers:
        server.clock.setting.wall_jump_s = bed.random.choice([-86_400, -3600, 3600, 86_400])
    jump_s = bed.random.choice([10, 100, 1000])
    with bed.impaired():
        servers[0].clock.setting.monotonic_jump_s += jump_s
    if servers[0].status()["uptime_s"] - before["uptime_s"] < jump_s:
        raise CellFailed(f"the monotonic clock of {servers[0].name} did not jump by {jump_s} s")
    wait_until(
        f"the wall clock of {servers[0].name} jumps",
        lambda: abs(servers[0].status()["unix_s"] - before["unix_s"]) > 2000,
    )
    yield
    for server in servers:
        server.clock.setting.wall_jump_s = 0


def disk_low(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    def refusals() -> int:
        return sum(note["error"] == "StorageFull" for note in bed.notes.read()["error"])

    before = refusals()
    for server in servers:
        server.disk.fill(leave_bytes=RESERVE_BYTES // 2)
    wait_until("a client is refused with StorageFull", lambda: refusals() > before)
    yield
    for server in servers:
        server.disk.make_room()


def disk_full(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """A follower stops storing, stays up, and catches up once there is space."""
    victim = next(server for server in servers if server.status()["role"] == "follower")

    def is_full() -> bool:
        victim.disk.fill(leave_bytes=32 << 10)  # again, because compaction frees space
        return victim.status()["storage"]["full"]

    with bed.impaired(down=[victim]):
        wait_until(f"{victim.name} reports its full disk", is_full, limit_s=60)
        yield
        if victim.has_ended():
            raise CellFailed(f"{victim.name} stopped on its full disk")
        victim.disk.make_room()


def slow_disk(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """A majority is slow, so every commit waits. The victim's syncs outlast an election timeout."""
    tracers = {}
    for server, delay_ms in zip(servers, (1200, 200, 50), strict=False):
        trace = server.log.with_suffix(".syncs")
        trace.write_text("")
        delay = "--trace=fsync,fdatasync", f"--inject=fsync,fdatasync:delay_enter={delay_ms}ms"
        command = ["strace", "-fqq", f"-o{trace}", f"-p{server.process.pid}", *delay]
        tracers[trace] = subprocess.Popen(command)
    with bed.impaired(down=servers[:1]):
        wait_until(
            "syncs are delayed", lambda: all("DELAYED" in one.read_text() for one in tracers)
        )
        yield
        for tracer in tracers.values():
            tracer.terminate()
            tracer.wait()


def failed_fsync(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    victim = servers[0]
    with bed.impaired(down=[victim]):
        victim.disk.disconnect()
        victim.expect_end(ExitCode.STORAGE)
        yield
        victim.disk.reconnect()
        victim.start()


def power_cut(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    for server in servers:
        server.disk.write_witness()
    with bed.impaired(down=servers):
        for server in servers:
            server.process.kill()
        for server in servers:
            server.disk.disconnect()
        for server in servers:
            server.expect_end(-signal.SIGKILL)
            server.disk.reconnect()
        # The kernel may happen to write one cache back just before the cut.
        if sum(server.disk.has_lost_witness() for server in servers) <= len(servers) // 2:
            raise CellFailed("writes that were never synced survived the power cut on most disks")
        yield
        for server in servers:
            server.start()


def rolling_restart(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    for server in servers:
        server.process.terminate()
        server.expect_end(ExitCode.OK)
        server.start()
        bed.wait_healthy()
    yield


def _join(bed: Testbed, *options: str) -> Server:
    addresses = ",".join(bed.addresses())
    newcomer = bed.add_server()
    newcomer.command += [f"--address={newcomer.addresses}", f"--join={addresses}", *options]
    newcomer.start()
    return newcomer


def _expect_removal(bed: Testbed, server: Server) -> None:
    server.expect_end(ExitCode.CANNOT_START, saying="removed")
    bed.servers.remove(server)


def membership(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """A new server takes the victim's place: in one joint step, or by joining before a removal."""
    node_id = servers[0].status()["node_id"]
    if bed.random.random() < 0.5:
        _join(bed, f"--replaces={node_id}")
    else:
        newcomer = _join(bed)
        bed.wait_healthy()
        run(*FOLKMOOT, f"--url=folkmoot://{newcomer.client_address}", "member", "remove", node_id)
    _expect_removal(bed, servers[0])
    yield


def membership_and_kill(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    """The victim is killed as soon as it hears that another server is being replaced."""
    victim, replaced = servers[:2]
    before = victim.status()["configuration"]["index"]
    _join(bed, f"--replaces={replaced.status()['node_id']}")
    wait_until("the change begins", lambda: victim.status()["configuration"]["index"] > before)
    with bed.impaired(down=[victim]):
        _kill([victim])
        _expect_removal(bed, replaced)
        yield
        victim.start()


def isolate_client(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    sessions = servers[0].status()["sessions"]
    with _cut(bed, _between(bed.clients[:1], servers)):
        wait_until("a session expires", lambda: servers[0].status()["sessions"] < sessions)
        yield


def kill_client(bed: Testbed, servers: list[Server]) -> Iterator[None]:
    _kill(bed.clients[:1])
    yield
    bed.clients[0] = bed.start_client()


@attrs.frozen
class Fault:
    strike: Callable[[Testbed, list[Server]], Iterator[None]]
    needs: tuple[str, ...] = ()
    serves: Literal["all", "all but the first", "none"] = "all"
    """The clients that must be served while it is the only fault."""
    is_timed: bool = False
    """Whether it takes its victim away at once, so that the time to recover can be measured."""


FAULTS = {
    "none": Fault(none),
    "kill": Fault(kill, is_timed=True),
    "kill-all": Fault(kill_all, serves="none"),
    "pause": Fault(pause, is_timed=True),
    "partition-one": Fault(isolate, ("firewall",), is_timed=True),
    "partition-halves": Fault(halves, ("firewall",), "all but the first", is_timed=True),
    "partition-bridge": Fault(bridge, ("firewall",), is_timed=True),
    "partition-ring": Fault(ring, ("firewall",)),
    "partition-one-way": Fault(deafen, ("firewall",), is_timed=True),
    "half-open": Fault(half_open, ("firewall",), is_timed=True),
    "silent-connections": Fault(silence_connections, ("firewall",), is_timed=True),
    "silent-all": Fault(silence_all, ("firewall",), is_timed=True),
    "clock-rate": Fault(clock_rate, ("clocks",)),
    "clock-jump": Fault(clock_jump, ("clocks",)),
    "disk-low": Fault(disk_low, ("disks",), "none"),
    "disk-full": Fault(disk_full, ("disks",)),
    "slow-disk": Fault(slow_disk, ("strace",)),
    "failed-fsync": Fault(failed_fsync, ("disks",), is_timed=True),
    "power-cut": Fault(power_cut, ("disks",), "none"),
    "rolling-restart": Fault(rolling_restart),
    "membership": Fault(membership),
    "membership-and-kill": Fault(membership_and_kill),
    "isolate-client": Fault(isolate_client, ("firewall",), "all but the first"),
    "kill-client": Fault(kill_client, serves="all but the first"),
}
MIXED = "mixed"
SECOND_FAULTS = (
    *("kill", "pause", "partition-one", "partition-halves", "partition-one-way"),
    "silent-all",
)
"""In a mixed cell, one of these strikes while each fault lasts."""


QUICK = (
    *("kill", "kill-all", "pause", "partition-halves", "partition-bridge", "partition-one-way"),
    *("half-open", "clock-rate", "disk-full", "slow-disk", "failed-fsync", "power-cut"),
    *("silent-all", "membership", "isolate-client", MIXED),
)
"""The cells of `make faults`."""


def sequence_of(name: str, rounds: int, seed: int) -> list[str]:
    """Return a cell's faults in order. A mixed one has five a round, and all before any twice."""
    if name != MIXED:
        return [name] * rounds
    names = [one for one in FAULTS if one != "none"]
    Random(seed).shuffle(names)
    return list(islice(cycle(names), 5 * rounds))
