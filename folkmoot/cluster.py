"""The cluster as an application sees it: enter it, and ask it for primitives by name.

A thin face over a client and, where the cluster is embedded, the node. `folkmoot/opening.py` makes
one.

    async with folkmoot.open() as cluster:
        async with cluster.lock("nightly").hold(timeout=5) as held: ...

What is asked for by name does no I/O: it may be made before the cluster is entered, and opens with
its first operation. An exception of the body passes through unchanged, never in a group.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing, suppress
from contextvars import ContextVar
from functools import wraps
from inspect import iscoroutinefunction
from random import Random
from types import TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    ParamSpec,
    Self,
    TypeVar,
    Unpack,
    overload,
)

import attrs

from folkmoot.background_task import BackgroundTask
from folkmoot.core import loggers
from folkmoot.core.client.client import Client, ResourceHandle, StateChanges
from folkmoot.core.client.stats import ClientStats, stats_of
from folkmoot.core.config import ClientConfig, NodeConfig, StorageConfig
from folkmoot.core.errors import LockTimeout, OutcomeUnknown, ResourceDeleted, UsageError
from folkmoot.core.session.resources import check_name
from folkmoot.core.state.machine import Machine
from folkmoot.core.types import ConnectionState, Duration
from folkmoot.core.usage_hints import instead
from folkmoot.core.wakeup import Waiter
from folkmoot.primitives._options import Budget
from folkmoot.primitives._proxy import Proxy
from folkmoot.primitives.barrier import Barrier
from folkmoot.primitives.counter import Counter
from folkmoot.primitives.counter_map import CounterMap
from folkmoot.primitives.double_barrier import DoubleBarrier
from folkmoot.primitives.election import Election
from folkmoot.primitives.group import Group
from folkmoot.primitives.id_generator import IdGenerator
from folkmoot.primitives.latch import Latch
from folkmoot.primitives.list import List
from folkmoot.primitives.lock import Lock
from folkmoot.primitives.locks import Locks
from folkmoot.primitives.map import Map
from folkmoot.primitives.multi_map import MultiMap
from folkmoot.primitives.queue import Queue
from folkmoot.primitives.rate_limiter import RateLimiter
from folkmoot.primitives.read_write_lock import ReadWriteLock
from folkmoot.primitives.registry import Registry
from folkmoot.primitives.schedule import Schedule
from folkmoot.primitives.semaphore import Semaphore
from folkmoot.primitives.set import Set
from folkmoot.primitives.sorted_map import SortedMap
from folkmoot.primitives.topic import Topic, TopicRetention
from folkmoot.primitives.tree import Tree
from folkmoot.primitives.value import Value
from folkmoot.transaction import Transaction
from folkmoot.transport.address import origin_of
from folkmoot.transport.link import Transport
from folkmoot.url import SCHEME

if TYPE_CHECKING:
    from folkmoot.explanation import Explanation
    from folkmoot.hand_over import HandOver
    from folkmoot.primitives._values import Codec, CodecName

P = ParamSpec("P")
R = TypeVar("R")
V = TypeVar("V")

logger = loggers.general


@attrs.frozen
class Surroundings:
    """What a cluster that is opened there uses instead of the real network and real chance."""

    transport: Callable[[], AbstractAsyncContextManager[Transport]]
    random: Random
    clients: list[Client] = attrs.field(factory=list)
    """Those that were opened there."""
    run_id: bytes = b""
    """Tells two runs of one seed apart in a history: their clusters have the same id."""


SURROUNDINGS: ContextVar[Surroundings | None] = ContextVar("folkmoot_surroundings", default=None)
"""Those of a simulation (`folkmoot.testing`)."""
_PAGE = 1000


@attrs.frozen
class ResourceInfo:
    """A resource's entry in the directory."""

    name: str
    id: int
    type_name: str
    type_version: int
    config: Mapping[str, Any]
    sessions: int
    """How many sessions have it open."""
    broken: str | None = None
    """Why nothing can be done with it but delete it: its machine failed. None: it is sound."""


Resources = list[ResourceInfo]
Names = list[str]


@instead(
    {
        "with": "async with folkmoot.open() as cluster:",
        "await": "async with folkmoot.open() as cluster:",
        "connect": "await cluster.start()",
        "lock(timeout=)": "cluster.lock(name)`, or to wait for 5 s at most `.hold(timeout=5)",
    }
)
class Cluster:
    """A cluster, entered with `async with`; the primitives in it by name, which no two types share.

    Make one with `folkmoot.open`. Entering does not wait for the network (`wait_ready` does);
    leaving closes the session, so that locks are released and candidates leave at once.
    """

    def __init__(
        self,
        addresses: list[str] | None,
        data_dir: str | None,
        *,
        machines: Iterable[type[Machine]] = (),
        config: ClientConfig | None = None,
        client: Client | None = None,
    ) -> None:
        """`client`: one to use in the place of a new one."""
        self._addresses = addresses
        self._data_dir = data_dir
        self._machines = tuple(machines)
        surroundings = SURROUNDINGS.get()
        rng = None if surroundings is None else Random(surroundings.random.random())
        self._client = client or Client(config=config, rng=rng)
        if surroundings is not None:
            surroundings.clients.append(self._client)
        if "opentelemetry.sdk" in sys.modules:
            from folkmoot.integrations.opentelemetry import OpenTelemetry

            self._client.telemetry = OpenTelemetry()
        self._background: BackgroundTask | None = None
        """Where it runs, once it was started."""
        self._leaving: Waiter[bool]
        """Done when it is to end: whether in a hurry."""

    # entering and leaving

    async def start(self) -> Self:
        """Start the node, where it is embedded, and the client: what `async with` does first.

        For where no `async with` can stand around the program, as in the lifespan of a framework or
        a fixture. Any task may call `close` afterwards.
        """
        if self._background is not None:
            raise UsageError(f"{self!r} was entered before: open another one")
        self._background = BackgroundTask(self._run)
        self._leaving = Waiter()
        await self._background.start()
        return self

    async def close(self) -> None:
        """Close the session, so that its locks are released, then stop everything. Idempotent.

        What has stopped an embedded server (a StorageError) is raised here.
        """
        await self._close(hurried=False)

    async def _close(self, *, hurried: bool) -> None:
        if self._background is not None:
            self._leaving.set_result(hurried)
            await self._background.wait_ended()
            error, self._background.error = self._background.error, None
            if error is not None:
                raise error

    async def __aenter__(self) -> Self:
        """Start it. Does not wait for the network."""
        return await self.start()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close it; in a hurry where the body was cancelled, or the program is to end."""
        await self._close(hurried=exc is not None and not isinstance(exc, Exception))

    async def _run(self, started: Callable[[], None]) -> None:
        """Run the client, and the node where it is embedded, until `close`."""
        node = None
        async with AsyncExitStack() as stack:
            if path := os.environ.get("FOLKMOOT_HISTORY"):
                self._record(path, stack)
            if self._addresses is not None:
                transport = await stack.enter_async_context(self._transport())
                self._client.use(self._addresses, transport)
            else:
                from folkmoot.node import Node  # servers only where one is embedded

                storage = StorageConfig(keyring=os.environ.get("FOLKMOOT_STORAGE_KEYRING", ""))
                config = NodeConfig(data_dir=self._data_dir, storage=storage)
                node = Node(config, machines=self._machines)
                await stack.enter_async_context(node)
                # Earlier clients within the node's process have died with it. Timeouts begin anew
                # with each start, so a program that runs briefly would never see theirs expire.
                node.server.replica.router.dead_origin = origin_of(node.client_address)
                self._client.use([node.client_address], node.transport)
            stack.push(self._log_failure)
            await stack.enter_async_context(self._client)
            started()
            try:
                await self._client.leave(hurried=await self._leaving.wait())
            except BaseException:  # the node's task group cancels this where its server has stopped
                if node is not None and node.failed is not None:
                    self._client.end(f"the embedded server has stopped: {node.failed}")
                raise

    def _log_failure(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Say why the client has ended by itself: only `close` raises it, which may never come."""
        if isinstance(error, Exception) and not self._leaving.done:
            self._client.log_error("the client", error)

    def _record(self, path: str, stack: AsyncExitStack) -> None:
        from folkmoot.history.recorder import FileRecorder

        client, simulated = self._client, SURROUNDINGS.get()
        run_id = b"" if simulated is None else simulated.run_id
        recorder = FileRecorder(path, client.core, client.name, run_id)
        client.recorder = stack.enter_context(closing(recorder))

    def _transport(self) -> AbstractAsyncContextManager[Transport]:
        surroundings = SURROUNDINGS.get()
        if surroundings is not None:
            return surroundings.transport()
        from folkmoot.transport.credentials import credentials_in
        from folkmoot.transport.tcp import TcpTransport

        return TcpTransport(credentials=credentials_in(self._client.config.tls))

    # primitives

    @overload
    def map(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Map[Any]: ...
    @overload
    def map(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Map[V]: ...
    def map(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Map[Any]:
        """Return the map of that name; values of `type`, written by `codec`."""
        return Map(self._client.resource(name, "map"), type, codec=codec)

    def lock(self, name: str, *, lock_delay: Duration | None = None) -> Lock:
        """Return the lock of that name.

        `lock_delay`: how long it stays free after a holder was lost, rather than released it.
        """
        config = Lock.configuration(lock_delay)
        return Lock(self._client.resource(name, "lock", config=config))

    def read_write_lock(self, name: str) -> ReadWriteLock:
        """Return the lock of that name, which many may hold to read, or one to write."""
        return ReadWriteLock(self._client.resource(name, "read_write_lock"))

    def semaphore(self, name: str, *, permits: int | None = None) -> Semaphore:
        """Return the semaphore of that name, which has so many permits when it is made, or 1."""
        config = Semaphore.configuration(permits)
        return Semaphore(self._client.resource(name, "semaphore", config=config))

    @overload
    def election(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Election[Any]: ...
    @overload
    def election(
        self, name: str, type: type[V], *, codec: CodecName = "msgpack"
    ) -> Election[V]: ...
    def election(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Election[Any]:
        """Return the election of that name; what its leaders proclaim is of `type`."""
        return Election(self._client.resource(name, "election"), type, codec=codec)

    def counter(self, name: str, *, bounds: tuple[int | None, int | None] | None = None) -> Counter:
        """Return the counter of that name, which stays within `bounds`."""
        config = Counter.configuration(bounds)
        return Counter(self._client.resource(name, "counter", config=config))

    def latch(self, name: str, *, count: int | None = None) -> Latch:
        """Return the latch of that name, which counts down from `count`, and opens at 0.

        None: somebody else says how much there is.
        """
        return Latch(self._client.resource(name, "latch"), count)

    def barrier(self, name: str, *, parties: int) -> Barrier:
        """Return the barrier of that name, at which so many wait for each other."""
        config = Barrier.configuration(parties)
        return Barrier(self._client.resource(name, "barrier", config=config))

    def double_barrier(self, name: str, *, parties: int) -> DoubleBarrier:
        """Return the double barrier of that name: so many begin together, and end together."""
        config = DoubleBarrier.configuration(parties)
        return DoubleBarrier(self._client.resource(name, "double_barrier", config=config))

    @overload
    def value(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Value[Any]: ...
    @overload
    def value(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Value[V]: ...
    def value(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Value[Any]:
        """Return the value of that name, of `type`, written by `codec`."""
        return Value(self._client.resource(name, "value"), type, codec=codec)

    @overload
    def sorted_map(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> SortedMap[Any]: ...
    @overload
    def sorted_map(
        self, name: str, type: type[V], *, codec: CodecName = "msgpack"
    ) -> SortedMap[V]: ...
    def sorted_map(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> SortedMap[Any]:
        """Return the map of that name that is asked for by the order of its keys."""
        return SortedMap(self._client.resource(name, "sorted_map"), type, codec=codec)

    @overload
    def multi_map(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> MultiMap[Any]: ...
    @overload
    def multi_map(
        self, name: str, type: type[V], *, codec: CodecName = "msgpack"
    ) -> MultiMap[V]: ...
    def multi_map(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> MultiMap[Any]:
        """Return the map of that name whose keys have many values each."""
        return MultiMap(self._client.resource(name, "multi_map"), type, codec=codec)

    @overload
    def list(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> List[Any]: ...
    @overload
    def list(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> List[V]: ...
    def list(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> List[Any]:
        """Return the list of that name; values of `type`, written by `codec`."""
        return List(self._client.resource(name, "list"), type, codec=codec)

    @overload
    def tree(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Tree[Any]: ...
    @overload
    def tree(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Tree[V]: ...
    def tree(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Tree[Any]:
        """Return the tree of that name: values of `type` at paths like "/a/b"."""
        return Tree(self._client.resource(name, "tree"), type, codec=codec)

    @overload
    def group(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Group[Any]: ...
    @overload
    def group(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Group[V]: ...
    def group(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Group[Any]:
        """Return the group of that name; what members say of themselves is of `type`."""
        return Group(self._client.resource(name, "group"), type, codec=codec)

    def set(self, name: str) -> Set:
        """Return the set of texts of that name."""
        return Set(self._client.resource(name, "set"))

    def counter_map(self, name: str) -> CounterMap:
        """Return the map of that name whose values are counted up and down."""
        return CounterMap(self._client.resource(name, "counter_map"))

    def registry(self, name: str) -> Registry:
        """Return the registry of that name: services, and where their instances are."""
        return Registry(self._client.resource(name, "registry"))

    def id_generator(self, name: str, *, block: int = 1) -> IdGenerator:
        """Return the generator of that name. It asks the cluster for a `block` of ids at a time."""
        return IdGenerator(self._client.resource(name, "id_generator"), block=block)

    def rate_limiter(
        self, name: str, *, rate: int, per: Duration = 1, burst: int | None = None
    ) -> RateLimiter:
        """Return the limiter of that name: `rate` pass per second, or `per` so many seconds.

        `burst`: how many may pass at once after a pause; as many as the rate, if it is not given.
        """
        config = RateLimiter.configuration(rate, per, burst)
        return RateLimiter(self._client.resource(name, "rate_limiter", config=config))

    @overload
    def queue(
        self,
        name: str,
        type: None = None,
        *,
        codec: CodecName | Codec[Any] = "msgpack",
        size: int | None = None,
        attempts: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[Any]: ...
    @overload
    def queue(
        self,
        name: str,
        type: type[V],
        *,
        codec: CodecName = "msgpack",
        size: int | None = None,
        attempts: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[V]: ...
    def queue(
        self,
        name: str,
        type: Any = None,
        *,
        codec: Any = "msgpack",
        size: int | None = None,
        attempts: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[Any]:
        """Return the queue of that name; items of `type`, written by `codec`.

        `size`: so many items at most, 100,000 by default. `attempts`: one that was delivered so
        often and never done is dead, after 10 by default; 0: it is tried for ever. `retry_delay`:
        where this client fails at an item, it comes again after so long, doubled each time.
        """
        config = Queue.configuration(size, attempts)
        resource = self._client.resource(name, "queue", config=config)
        return Queue(resource, type, codec=codec, retry_delay=retry_delay)

    def schedule(
        self,
        name: str,
        cron: str | None = None,
        *,
        every: Duration | None = None,
        timezone: str = "UTC",
    ) -> Schedule:
        """Return the schedule of that name: by a `cron` expression, or `every` so many seconds.

        All processes that run it have to say the same; to `describe` it, nothing has to be said.
        Cron expressions need the package cronsim.
        """
        from folkmoot.occurrences import Cron, Every

        if cron is not None and every is not None:
            raise UsageError(f"schedule({name!r}, {cron!r}, every={every!r}): give one of the two")
        occurrences = Every(every) if every is not None else cron and Cron(cron, timezone)
        return Schedule(self._client.resource(name, "schedule"), occurrences or None)

    @overload
    def topic(
        self,
        name: str,
        type: None = None,
        *,
        codec: CodecName | Codec[Any] = "msgpack",
        **retention: Unpack[TopicRetention],
    ) -> Topic[Any]: ...
    @overload
    def topic(
        self,
        name: str,
        type: type[V],
        *,
        codec: CodecName = "msgpack",
        **retention: Unpack[TopicRetention],
    ) -> Topic[V]: ...
    def topic(
        self,
        name: str,
        type: Any = None,
        *,
        codec: Any = "msgpack",
        **retention: Unpack[TopicRetention],
    ) -> Topic[Any]:
        """Return the topic of that name; messages of `type`, retained up to `count`, `bytes`,
        `age`.
        """
        config = Topic.configuration(**retention)
        return Topic(self._client.resource(name, "topic", config=config), type, codec=codec)

    def locks(
        self,
        *names: str,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
    ) -> Locks:
        """Hold several locks around a body, all or none: `async with cluster.locks("a", "b")`.

        In whatever order they are named, no two clients wait for each other. Entering waits at most
        for `timeout`; then LockTimeout is raised, and none is held. The body gets the grants by
        name. `ttl`, `label`: as for a single lock.
        """
        return Locks({name: self.lock(name) for name in names}, timeout, ttl, label)

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """Do operations on any resources, all or none, with nothing in between:

            async with cluster.transaction() as t:
                t.do(stock.set, "apples", 3, if_version=7)
                sold = t.do(counter.add, 1)
            print(sold.value)

        They are sent when the body has ended, and not if that raises. Leaving raises what the one
        raises that was refused, and then none was done.
        """
        return Transaction(self._client, timeout)

    async def wait_any(
        self, *what: Proxy | Callable[..., Awaitable[Any]], timeout: Duration | None = None
    ) -> tuple[int, Any]:
        """Wait for the first of several things: return its position, and what it gives.

            position, held = await cluster.wait_any(lock_a, lock_b, stop.wait, timeout=5)

        The cluster decides which is first, so no other lock is taken, and no other job delivered.
        If several are free, it is the one that is named first. Locks, semaphores, elections, queues
        and latches stand for their usual wait; else give the method, with `functools.partial` where
        it takes arguments: `partial(counter.wait_for, at_least=3)`. A grant is to be entered, or
        released, as always. Raises OperationTimeout where none has come in time, and LimitExceeded
        where 1,000 calls are waiting already.
        """
        from folkmoot.wait_any import wait_any

        return await wait_any(self._client, what, timeout)

    @overload
    def exclusive(
        self, name: str, *, timeout: Duration | None = None, skip: Literal[False] = False
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Awaitable[R]]]: ...
    @overload
    def exclusive(
        self, name: str, *, timeout: Duration | None = None, skip: Literal[True]
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Awaitable[R | None]]]: ...
    def exclusive(
        self, name: str, *, timeout: Duration | None = None, skip: bool = False
    ) -> Callable[[Callable[P, Awaitable[Any]]], Callable[P, Awaitable[Any]]]:
        """Let a function run once at a time, in all processes: `@cluster.exclusive("nightly")`.

        It runs under the lock of that name, and is cancelled when that is lost. Other calls wait,
        at most for `timeout`, or are passed over with `skip`, and return None. So the function may
        run many times, one after the other; docs/recipes.md has jobs that are done once.
        """
        lock = self.lock(name)

        def decorate(function: Callable[P, Awaitable[Any]]) -> Callable[P, Awaitable[Any]]:
            if not iscoroutinefunction(function):
                raise UsageError(f"exclusive({name!r}) is for `async def`; threads: folkmoot.sync")

            @wraps(function)
            async def call(*args: P.args, **options: P.kwargs) -> Any:
                try:
                    grant = await lock.acquire(timeout=0 if skip else timeout)
                except LockTimeout:
                    if skip:
                        return None
                    raise
                async with grant:
                    return await function(*args, **options)

            return call

        return decorate

    def resource(
        self, machine: type[Machine], name: str, config: Mapping[str, object] | None = None
    ) -> ResourceHandle:
        """Return a resource of a type of your own: issue commands and ask queries by the
        machine's methods, as in `stock.command(Stock.take, 3)`.

        The servers must know the type: `open(machines=...)` or `Node(machines=...)`.
        """
        if not hasattr(machine, "type_name"):
            raise UsageError(f"resource({machine!r}, ...): give the class of its machine first")
        found = self._client.resource(name, machine.type_name, machine.type_version, config)
        found.machine = machine
        return found

    # the connection

    @property
    def state(self) -> ConnectionState:
        """What is known of the session."""
        return self._client.state

    @property
    def client(self) -> Client:
        """The client underneath, for proxies of your own."""
        return self._client

    def states(self) -> StateChanges:
        """Observe the session, from entering on: `async with cluster.states() as changes`."""
        return self._client.states()

    def stats(self) -> ClientStats:
        """Return this client's figures: what it has issued, what waits, what it holds."""
        return stats_of(self._client)

    async def wait_ready(self, timeout: Duration | None = None) -> None:
        """Wait until there is a session. Raises OperationTimeout naming addresses and causes."""
        await self._client.wait_ready(timeout)

    @property
    def is_embedded(self) -> bool:
        """Whether its only server is in this process."""
        return self._addresses is None

    def again(self) -> Cluster:
        """Return another one, described alike and not entered: for another process, say."""
        config = self._client.config
        return Cluster(self._addresses, self._data_dir, machines=self._machines, config=config)

    # the directory, and the servers

    async def resources(self, *, prefix: str = "", timeout: Duration | None = None) -> Resources:
        """List the resources whose names begin with `prefix`, in order of name.

        Each page is read at its own moment: what is made or deleted meanwhile may be missed.
        """
        from folkmoot.core.state.resource_directory import Directory

        directory, found, after = self._client.directory, Resources(), ""
        left = Budget(timeout)
        while True:
            page = (prefix, after, _PAGE)
            rows, _ = await directory.query(Directory.list, *page, timeout=left.seconds())
            found += [ResourceInfo(*row) for row in rows]
            if len(rows) < _PAGE:
                return found
            after = rows[-1][0]

    async def delete(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Delete a resource and all that is in it, for all clients; tell whether there was one.

        Who uses it hears of it, and is answered with ResourceDeleted. A lock or an election that is
        held protects nothing from then on: another client may get it before the old holder hears of
        that.
        """
        from folkmoot.core.state.resource_directory import Directory

        check_name(name, self._client.limits.name_bytes_max)
        directory, left = self._client.directory, Budget(timeout)
        row, _ = await directory.query(Directory.find, name, timeout=left.seconds())
        if row is None:
            return False
        with suppress(ResourceDeleted):  # by another, or because nobody used it any more
            while ahead := await directory.command(
                Directory.delete, row[1], timeout=left.seconds()
            ):
                # Its tokens are ahead of the log: let that catch up, by commands that do nothing.
                for _ in range(min(ahead - 1, 100, self._client.config.outbox_max // 2)):
                    directory.send(Directory.choice_over, 0).abandon()
        return True

    def hand_over(self, *, within: Duration = 30, timeout: Duration | None = 10) -> HandOver:
        """Leave all locks, semaphores and leaderships to the process that takes this one's place:

            async with cluster.hand_over() as offer:
                await path.write_text(offer)       # for `take_over`

        Entering ends the code that they guard, and waits for that, at most for `timeout`. Leaving
        closes this cluster object; its tasks get LockLost with the cause "handed over", or
        ClosedError. Nobody else is granted anything, until `within` so many seconds nobody has
        taken it over. Where the body raises, all is given back.
        """
        from folkmoot.hand_over import HandOver

        return HandOver(self._client, within, timeout)

    async def take_over(
        self, offer: str, *, within: Duration = 10, timeout: Duration | None = None
    ) -> Names:
        """Take what another process has left by `hand_over`; return the names.

        Ask for them as always, `async with cluster.lock(name)`: this client has them at once, under
        new tokens; so has a task that waits for one already. What no task has asked for `within` so
        many seconds is free. Returns nothing where nothing is left: it was taken over before, or
        its time is over.
        """
        from folkmoot.hand_over import take_over

        return await take_over(self._client, offer, within, timeout)

    async def status(self, *, timeout: Duration | None = None) -> dict[str, Any]:
        """Return the connected server's view of the cluster. Needs no leader."""
        return await self._ask("status", timeout=timeout)

    async def explain(self, name: str, *, timeout: Duration | None = None) -> Explanation:
        """Tell what has happened lately to the resource `name`: who got a lock, and why he lost it.

            print(await cluster.explain("invoice/4711"))

        The connected server answers, as far as it remembers; it needs no leader.
        """
        from folkmoot.explanation import explanation

        check_name(name, self._client.limits.name_bytes_max)
        return explanation(name, await self._ask("explain", name, timeout=timeout))

    async def _ask(self, question: str, *args: object, timeout: Duration | None) -> dict[str, Any]:
        """Ask the connected server what changes nothing."""
        left = Budget(timeout)
        while True:
            try:
                answer = await self._client.admin(question, *args, timeout=left.seconds())
            except OutcomeUnknown:  # the connection was lost: it only asks, so it may ask again
                if left.seconds() == 0.0:
                    raise
            else:
                return dict(answer)

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process gets what describes it, and opens a session of its own."""
        if self._addresses is None:
            raise UsageError(f"{self!r} is in this process, and cannot be sent to another one")
        return _described, (self._addresses, self._client.config)

    def __repr__(self) -> str:
        if self._addresses is not None:
            where = SCHEME + ",".join(self._addresses)
        else:
            where = f"in {self._data_dir}" if self._data_dir else "in memory"
        return f"<Cluster {where}, {self.state.value}>"


def _described(addresses: list[str], config: ClientConfig) -> Cluster:
    return Cluster(addresses, None, config=config)
