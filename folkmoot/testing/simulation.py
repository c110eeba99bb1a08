"""Runs a cluster and its client programs in virtual time, with injected faults.

Real servers, three by default, and any number of real clients run in one event loop
(`virtual_time.py`) that skips idle time. A seed determines each message's latency and the faults
that `disturb` injects, so a run can usually be replayed.

    async def test_each_invoice_is_charged_once(folkmoot_simulation):
        bank = Bank()
        for number in range(3):
            folkmoot_simulation.start(worker, bank, name=f"worker-{number}")
        folkmoot_simulation.disturb()
        await folkmoot_simulation.finish()
        assert bank.charged == 3

Each started function is a simulated process, in which `folkmoot.open()` connects to the simulated
servers. Each process can be paused, killed or partitioned independently.
"""

from __future__ import annotations

import asyncio
import itertools
import secrets
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from inspect import iscoroutine
from math import prod
from random import Random
from typing import Any, Generic, Self, TypeVar

from folkmoot.api.surroundings import SURROUNDINGS, Surroundings
from folkmoot.client.client import Client
from folkmoot.core.config import ClientConfig, Member, NodeConfig, StorageConfig
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.errors import (
    Fenced,
    GrantLost,
    NotHeld,
    OperationTimeout,
    OutcomeUnknown,
    SessionEnded,
    Unavailable,
    UsageError,
)
from folkmoot.core.public_names import publish
from folkmoot.core.state.machine import Machine
from folkmoot.core.types import NodeId
from folkmoot.server.node import Node
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.testing.virtual_time import ENDS_WITHIN_S, Host, VirtualLoop
from folkmoot.transport.memory import MemoryNetwork, MemoryTransport

T = TypeVar("T")

TRAVELS_S = (0.0002, 0.003)
"""The range of a message's latency. One message in a hundred takes ten times as long."""
SESSION_S = ClientConfig().session_timeout_s
STEPS = (3, 3, 10)
"""Upper bounds on the task steps that a process runs before `disturb` pauses it.

One bound is chosen at random for each pause, to suit both short and long critical sections.
"""
CHANCE_S = 5.0
"""How long `disturb` waits for a process to run a random number of task steps, in seconds.

The process is paused after those steps, or after this time if it has not run that many.
"""
CALM_S = (0.05, 1.0)
"""The range of the quiet time that `disturb` leaves between two faults."""
OF_FAULTS = (
    *(Unavailable, OutcomeUnknown, SessionEnded, OperationTimeout),
    *(GrantLost, Fenced, NotHeld),
)
"""Errors that an injected fault can cause even in a correct program."""


class Network(MemoryNetwork):
    """An in-memory network with random latencies, slow hosts and partitions."""

    def __init__(self, random: Random) -> None:
        super().__init__()
        self.is_disturbed = True
        self.slowed: list[tuple[str, float]] = []
        """The slow hosts, each with the factor that multiplies the latency to and from it."""
        self.apart: list[set[str]] = []
        """The active partitions. The hosts in each set are cut off from all hosts outside it."""
        self._random = random

    def passes(self, source: str, target: str) -> bool:
        """Return whether messages can currently travel from `source` to `target`."""
        is_cut = any((source in inside) is not (target in inside) for inside in self.apart)
        return not is_cut and super().passes(source, target)

    def reunite(self, *partitions: set[str]) -> None:
        """Remove the given partitions, and deliver the messages that they held back."""
        self.apart = [one for one in self.apart if all(one is not other for other in partitions)]
        self._move_on()

    def delay_of(self, source: str, target: str) -> float:
        """Return a random latency, in seconds, for a message that is sent now."""
        travels_s = self._random.uniform(*TRAVELS_S)
        if self._random.random() < 0.01:
            travels_s *= 10
        travels_s += super().delay_of(source, target)
        return travels_s * prod(factor for host, factor in self.slowed if host in (source, target))


@internal("pauses", "is_heard", "killed")
class Process(Generic[T]):
    """A simulated application process, returned by `Simulation.start()`.

    Await it to get the function's result. Awaiting a killed process raises `UsageError`.
    """

    def __init__(
        self, name: str, host: Host, task: asyncio.Task[T], clients: Sequence[Client]
    ) -> None:
        self.name = name
        self.host = host
        self.clients = clients
        """The clients that the process has opened."""
        self.pauses = 0
        """The number of overlapping pauses in effect. The process resumes when this reaches 0."""
        self.task = task
        self.is_heard = False
        """Whether the test has received the process's result or exception."""
        self.killed: asyncio.Future[None] = task.get_loop().create_future()
        """Resolved when the process is killed. Its task stays frozen until the simulation ends."""

    @property
    def is_killed(self) -> bool:
        """Whether the process was killed."""
        return self.killed.done()

    @property
    def is_running(self) -> bool:
        """Whether the function has neither returned nor raised, and was not killed."""
        return not self.task.done() and not self.is_killed

    def __await__(self) -> Generator[Any, None, T]:
        return self._outcome().__await__()

    async def _outcome(self) -> T:
        await self.ended()
        if self.is_killed:
            raise UsageError(f"{self!r} returns nothing: leave it out, or look at `is_killed`")
        self.is_heard = True
        return self.task.result()

    async def ended(self, within: float | None = None) -> bool:
        """Wait until the process returns, raises or is killed.

        Args:
            within: Virtual seconds to wait. `None` means no limit.

        Returns:
            Whether it ended in time.
        """
        ends: set[asyncio.Future[Any]] = {self.task, self.killed}
        done, _ = await asyncio.wait(ends, timeout=within, return_when=asyncio.FIRST_COMPLETED)
        return bool(done)

    def end(self) -> None:
        """Cancel the process's main task, and resume the process so that its cleanup can run."""
        self.task.cancel()
        self.host.let_end()

    def __repr__(self) -> str:
        state = "killed" if self.is_killed else "running" if self.is_running else "ended"
        return f"<process {self.name!r}: {state}>"


class Simulation:
    """A simulated cluster with application processes and fault injection.

    - `story` records each injected fault and its time. It is printed when a test fails.
    - `random` is a generator with the same seed, for the test's own choices.

    An exception that ends a process fails the test, even without `finish()`. Once a fault has been
    injected, these are tolerated: `Unavailable`, `OutcomeUnknown`, `SessionEnded`,
    `OperationTimeout`, `GrantLost`, `Fenced` and `NotHeld`. Await a process to see any exception it
    raised.

    The failure report names the seed, also after Ctrl-C or pytest-timeout. A seed's behaviour can
    change between releases. It does not determine the order in which a task group of asyncio or
    anyio cancels its tasks.

    The servers' time of day starts in 1970, whereas `time.time()` returns the real time.

    Args:
        seed: The seed for scheduling and faults.
        servers: Number of servers.
        machines: Custom state machines for the servers.
    """

    def __init__(
        self, seed: int, *, servers: int = 3, machines: Sequence[type[Machine]] = ()
    ) -> None:
        self.seed = seed
        self._machines = machines
        self.random = Random(seed)
        """A seeded random generator for the test's own choices."""
        self.story: list[str] = []
        self.processes: list[Process[Any]] = []
        self._rng = Random(f"chance {seed}")
        self._run_id = secrets.token_bytes(8)
        self._members = tuple(
            Member(
                node_id=NodeId(number),
                peer_address=f"node-{number}:7401",
                client_address=f"node-{number}:7400",
            )
            for number in range(1, servers + 1)
        )
        self._files = {one.node_id: MemoryFiles() for one in self._members}
        self._nodes: dict[int, tuple[Process[None], Node]] = {}
        self._former: list[Process[None]] = []
        self._starts = itertools.count(1)
        self._disturbing: list[asyncio.Task[None]] = []
        self._undisturbed: list[Process[Any]] | None = None
        """The processes that had ended before the first fault, or None until that fault."""
        self._is_ending = False

    @property
    def url(self) -> str:
        """The cluster's URL, valid inside the simulation."""
        return "folkmoot://" + ",".join(one.client_address for one in self._members)

    @property
    def time(self) -> float:
        """Virtual seconds since the simulation started."""
        return self._loop.time() - self._begun_s

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, VirtualLoop):
            raise UsageError("a simulation runs in virtual time: use folkmoot.testing.simulate")
        self._loop = loop
        self._context = copy_context()
        self._begun_s = loop.time()
        self._network = Network(self._rng)
        self._token = SURROUNDINGS.set(self._surroundings("the test"))
        for member in self._members:
            self._start_server(member.node_id)
        try:
            while self.leader is None:  # noqa: ASYNC110  # there is no event to wait for
                await asyncio.sleep(0.1)
        except BaseException as error:
            await self.__aexit__(type(error))
            raise
        self._begun_s = loop.time()
        return self

    async def __aexit__(self, *error: object) -> None:
        failed = [one for one in self.processes if self._has_failed(one)]
        self._is_ending = True
        ending = self._loop.create_task(self._end())
        try:
            await asyncio.shield(ending)
        finally:
            await ending  # finish even after Ctrl-C, or paused tasks would never end
            SURROUNDINGS.reset(self._token)
        if error[0] is None:
            for process in failed:
                await process.task
            for process in (*self.processes, *self._former, *self._servers):
                if not process.task.done():
                    raise TimeoutError(f"{process!r} keeps running after it was cancelled")

    @property
    def _servers(self) -> list[Process[None]]:
        return [server for server, _ in self._nodes.values()]

    async def _end(self) -> None:
        """End the processes, then the servers."""
        for task in self._disturbing:
            task.cancel()
        servers = [*self._former, *self._servers]
        # End killed servers last. Their cleanup closes an outdated view of files that the restarted
        # servers are using.
        killed = [one for one in servers if one.is_killed]
        for group in (self.processes, [one for one in servers if not one.is_killed], killed):
            for process in group:
                process.end()
            # Use `asyncio.wait`, because awaiting a failed task would truncate its traceback.
            if group:
                await asyncio.wait([process.task for process in group], timeout=ENDS_WITHIN_S)
        for server in killed:
            if server.task.done() and not server.task.cancelled():
                # A killed server's cleanup may fail. Retrieve the error, or asyncio would log it.
                server.task.exception()

    # processes

    def start(
        self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any, name: str = ""
    ) -> Process[T]:
        """Start a simulated process, in which `folkmoot.open()` connects to this cluster.

        Args:
            function: The async function to run.
            *args: Its arguments.
            name: The process's name. One is generated by default.

        Returns:
            The process.
        """
        title = getattr(function, "__name__", "process")
        name = name or f"{title}-{len(self.processes) + 1}"
        if name in {one.name for one in self.processes}:
            raise UsageError(f"there is a process {name!r} already: give this one another name")
        if iscoroutine(function):
            function.close()
            raise UsageError("write start(work, 1), not start(work(1))")
        process = self._process(name, function, args)
        self.processes.append(process)
        return process

    def _process(
        self, name: str, function: Callable[..., Coroutine[Any, Any, T]], args: tuple[Any, ...] = ()
    ) -> Process[T]:
        host, context = Host(name), copy_context()
        host.enter(context)
        surroundings = self._surroundings(name)
        context.run(SURROUNDINGS.set, surroundings)
        coroutine = context.run(function, *args)
        if not iscoroutine(coroutine):
            raise UsageError(
                f"{function!r} is no `async def`, so it cannot be simulated: test it with the "
                "fixture folkmoot_servers"
            )
        task = self._loop.create_task(coroutine, context=context)
        return Process(name, host, task, surroundings.clients)

    def _surroundings(self, host: str) -> Surroundings:
        return Surroundings(
            lambda: MemoryTransport(self._network, host), self._rng, run_id=self._run_id
        )

    async def sleep(self, seconds: float) -> None:
        """Advance virtual time, running everything that falls due.

        Args:
            seconds: The duration, in virtual seconds.
        """
        await asyncio.sleep(seconds)

    async def finish(self, *, within: float = 300.0) -> None:
        """Wait for all processes to end. Faults continue meanwhile.

        A process's exception propagates, unless it was already awaited or is an expected result of
        an injected fault.

        Args:
            within: Virtual seconds to wait for each process.

        Raises:
            TimeoutError: A process did not end in time.
        """
        for process in self.processes:
            has_ended = await process.ended(within)
            # Check every process, because this one may be stuck waiting for another that failed.
            for one in self.processes:
                if self._has_failed(one):
                    one.is_heard = True
                    one.task.result()
            if not has_ended:
                raise TimeoutError(
                    f"{process!r} has not ended within {within:g} s of the simulation's time"
                )
            if process.task.cancelled() and not (process.is_heard or process.is_killed):
                await process

    def _has_failed(self, process: Process[Any]) -> bool:
        """Return whether a process raised an error that is unreported and not due to a fault."""
        if not process.task.done() or process.task.cancelled() or process.is_heard:
            return False
        error = process.task.exception()
        is_disturbed = self._undisturbed is not None and process not in self._undisturbed
        return error is not None and not (is_disturbed and isinstance(error, OF_FAULTS))

    # faults

    def pause(self, process: Process[Any] | str, seconds: float) -> None:
        """Freeze a process, as a long GC pause would. It loses its locks if its session expires.

        Args:
            process: The process or its name.
            seconds: The duration, in virtual seconds.
        """
        found = self._find(process)
        self._fault(f"{found.name} is paused for {seconds:.1f} s")
        found.pauses += 1
        found.host.pause()
        self._network.pause(found.name)
        self._later(seconds, self._resume, found)

    def slow(self, process: Process[Any] | str, factor: float, seconds: float) -> None:
        """Increase a process's network latency temporarily.

        Args:
            process: The process or its name.
            factor: The multiplier. Normal latency is a few milliseconds.
            seconds: The duration, in virtual seconds.
        """
        found = self._find(process)
        if not factor > 0:
            raise UsageError(f"slow(..., factor={factor!r}): a number above zero is needed")
        self._fault(f"{found.name}: its network is {factor:g} times as slow for {seconds:.1f} s")
        slowed = found.name, factor
        self._network.slowed.append(slowed)
        self._later(seconds, self._network.slowed.remove, slowed)

    def expire_session(self, process: Process[Any] | str) -> None:
        """Disconnect a process until its session expires. The process keeps running.

        Args:
            process: The process or its name.
        """
        found = self._find(process)
        self._tell(f"{found.name} is cut off until its session has expired")
        self.partition(found, seconds=1.5 * _longest_session_s([found]))

    def partition(self, *who: Process[Any] | str | int, seconds: float | None = None) -> None:
        """Isolate processes and servers from all others.

        Args:
            *who: Processes, process names or server node IDs.
            seconds: The duration in virtual seconds. `None` lasts until `heal()`.
        """
        names = {f"node-{one}" if isinstance(one, int) else self._find(one).name for one in who}
        self._fault(f"{', '.join(sorted(names))}: cut off from the rest")
        inside = {self._host(name) for name in names}
        self._network.apart.append(inside)
        if seconds is not None:
            self._later(seconds, self._reunite, names, inside)

    def lose_quorum(self, seconds: float) -> None:
        """Isolate so many servers, each by itself, that the cluster cannot commit anything.

        Clients lose their sessions if this lasts longer than their session timeout.

        Args:
            seconds: The duration, in virtual seconds.
        """
        self._tell(f"the cluster has no quorum for {seconds:.1f} s")
        for node_id in sorted(self._rng.sample(sorted(self._nodes), (len(self._nodes) + 1) // 2)):
            self.partition(node_id, seconds=seconds)

    def heal(self) -> None:
        """Remove all partitions."""
        self._tell("all can reach each other")
        self._network.reunite(*self._network.apart)

    def kill(self, process: Process[Any] | str) -> None:
        """Kill a process without cleanup, like `kill -9`.

        Args:
            process: The process or its name.
        """
        found = self._find(process)
        self._fault(f"{found.name} is killed")
        self._kill(found)

    @property
    def leader(self) -> int | None:
        """The node ID of the server that considers itself leader, or `None`."""
        for node_id, (server, node) in self._nodes.items():
            if not server.is_killed and _leads(node):
                return node_id
        return None

    def kill_leader(self, *, back_after: float | None = 10.0) -> int | None:
        """Kill the Raft leader, like `kill -9`. Its disk is preserved.

        Args:
            back_after: Virtual seconds until it restarts. `None` waits for `restart()`.

        Returns:
            Its node ID, or `None` if there is no leader.
        """
        node_id = self.leader
        if node_id is None:
            return None
        server, _ = self._nodes[node_id]
        self._fault(f"node-{node_id}, the leader, is killed")
        self._kill(server)
        self._files[NodeId(node_id)].close()
        if back_after is not None:
            self._later(back_after, self.restart, node_id)
        return node_id

    def restart(self, node_id: int) -> None:
        """Restart a killed server. Does nothing if it is running.

        Args:
            node_id: The server's node ID.
        """
        if self._nodes[node_id][0].is_killed and not self._is_ending:
            self._tell(f"node-{node_id} starts again")
            self._start_server(NodeId(node_id))

    def disturb(self, seconds: float = 60.0) -> None:
        """Inject a sequence of random faults, determined by the seed.

        They are pauses, partitions, crashes of the leader, and losses of the quorum that outlast
        every session.

        Args:
            seconds: The duration, in virtual seconds.
        """
        self._disturbing.append(self._loop.create_task(self._disturb(self._loop.time() + seconds)))

    # internals

    def _later(self, seconds: float, function: Callable[..., object], *args: object) -> None:
        """Schedule a call outside any process, so that it runs even if its caller is paused."""
        self._loop.call_later(seconds, function, *args, context=self._context)

    async def _disturb(self, until: float) -> None:
        """Inject random faults, one at a time, until the virtual time `until`.

        The other processes keep running during each fault, because races need them to overtake the
        victim. Pauses are triggered by a count of task steps, not by time: a process mostly waits,
        so a random instant would rarely fall inside a critical section.
        """
        chance = self._rng
        while self._loop.time() < until:
            await asyncio.sleep(chance.uniform(*CALM_S))
            running = [one for one in self.processes if one.is_running]
            if not running:
                continue
            what, seconds = chance.random(), chance.uniform(0.1, 3 * SESSION_S)
            victim = chance.choice(running)
            if what < 0.55:
                if chance.random() < 0.7:  # usually pause until the session has expired
                    seconds = max(seconds, chance.uniform(1.3, 3) * SESSION_S)
                await self._pause_at_random_step(victim, seconds)
            elif what < 0.7:
                self.partition(victim, seconds=seconds)
            elif what < 0.85:
                self.kill_leader(back_after=seconds)
            else:
                seconds = chance.uniform(1.3, 3) * _longest_session_s(running)
                self.lose_quorum(seconds)
            await asyncio.sleep(seconds)

    async def _pause_at_random_step(self, victim: Process[Any], seconds: float) -> None:
        """Pause a process after a random number of task steps, or after CHANCE_S at the latest.

        Four times in five, steps count only while the process runs a block under a grant, such as a
        lock, so that the pause falls inside a critical section.
        """
        chance, is_stopped = self._rng, False
        clients = victim.clients if chance.random() < 0.8 else []

        def stop() -> None:
            nonlocal is_stopped
            is_stopped = True
            self.pause(victim, seconds)

        def counts() -> bool:
            return not clients or any(client.guard_count for client in clients)

        victim.host.after(chance.randint(1, chance.choice(STEPS)), stop, counts)
        with suppress(TimeoutError):
            async with asyncio.timeout(CHANCE_S):
                # `stop` sets no event
                while victim.is_running and not is_stopped:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
        if victim.is_running and not is_stopped:
            victim.host.after(0, stop, counts)  # disarm the step trigger
            stop()

    def _start_server(self, node_id: NodeId) -> None:
        start = next(self._starts)
        host = f"node-{node_id}" if start <= len(self._members) else f"node-{node_id} start {start}"
        transport = MemoryTransport(self._network, host)
        config = NodeConfig(
            node_id=node_id, members=self._members, storage=StorageConfig(reserve_bytes=0)
        )
        node = Node(
            config,
            machines=self._machines,
            transport=transport,
            files=self._files[node_id],
            clock=self._loop.time,
            rng=Random(f"{self.seed} {start}"),
        )

        async def serve() -> None:
            async with transport, node:
                await node.wait_stopped()

        if node_id in self._nodes:
            former, _ = self._nodes[node_id]
            self._former.append(former)
            for inside in self._network.apart:
                if former.name in inside:
                    inside.add(host)
        self._nodes[node_id] = self._process(host, serve), node

    def _kill(self, process: Process[Any]) -> None:
        if not process.is_killed:
            process.killed.set_result(None)
        process.host.pause()
        self._network.remove(process.name)

    def _resume(self, process: Process[Any]) -> None:
        process.pauses -= 1
        if not process.pauses and not process.is_killed:
            self._tell(f"{process.name} resumes")
            process.host.resume(partial(self._network.resume, process.name))

    def _reunite(self, names: set[str], inside: set[str]) -> None:
        if any(one is inside for one in self._network.apart):  # `heal` may have removed it
            self._tell(f"{', '.join(sorted(names))}: no longer cut off")
            self._network.reunite(inside)

    def _find(self, process: Process[Any] | str) -> Process[Any]:
        if isinstance(process, Process):
            return process
        for one in self.processes:
            if one.name == process:
                return one
        names = ", ".join(one.name for one in self.processes) or "none was started"
        raise UsageError(f"there is no process {process!r}: {names}")

    def _host(self, name: str) -> str:
        """Return the network host name of a process or server. A restarted server has a new one."""
        for node_id, (server, _) in self._nodes.items():
            if name == f"node-{node_id}":
                return server.name
        return name

    def _fault(self, text: str) -> None:
        if self._undisturbed is None:
            self._undisturbed = [one for one in self.processes if one.task.done()]
        self._tell(text)

    def _tell(self, text: str) -> None:
        self.story.append(f"{self.time:8.3f} s  {text}")


def _longest_session_s(processes: Sequence[Process[Any]]) -> float:
    timeouts = (client.config.session_timeout_s for one in processes for client in one.clients)
    return max(timeouts, default=SESSION_S)


def _leads(node: Node) -> bool:
    with suppress(AttributeError):  # a node has no `server` until it starts
        return bool(node.status()["role"] == "leader")
    return False


publish(globals(), "folkmoot.testing")
