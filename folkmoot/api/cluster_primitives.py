"""The methods of `Cluster` that return the proxy of a named resource. They do no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import tzinfo
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    TypeVar,
    Unpack,
    overload,
)

from folkmoot.api.calendar_windows import Calendar
from folkmoot.api.occurrences import Clock, Cron, Every
from folkmoot.client.client import Client, ResourceHandle
from folkmoot.client.session.resources import check_name
from folkmoot.core.errors import (
    UsageError,
)
from folkmoot.core.public_names import is_ours
from folkmoot.core.state.machine import Machine
from folkmoot.core.types import Duration, integer
from folkmoot.primitives.base.options import Form, TypeForm
from folkmoot.primitives.base.settings import to_stored
from folkmoot.primitives.coordination.barrier import Barrier
from folkmoot.primitives.coordination.barrier_machine import BarrierMachine
from folkmoot.primitives.coordination.double_barrier import DoubleBarrier
from folkmoot.primitives.coordination.double_barrier_machine import DoubleBarrierMachine
from folkmoot.primitives.coordination.election import Election
from folkmoot.primitives.coordination.group import Group
from folkmoot.primitives.coordination.latch import Latch
from folkmoot.primitives.coordination.registry import Registry
from folkmoot.primitives.data.counter import Counter
from folkmoot.primitives.data.counter_machine import INT_MIN
from folkmoot.primitives.data.id_generator import IdGenerator
from folkmoot.primitives.data.list import List
from folkmoot.primitives.data.multi_map import MultiMap
from folkmoot.primitives.data.set import Set
from folkmoot.primitives.data.tree import Tree
from folkmoot.primitives.data.value import Value
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.locking.pool import TURN_SUFFIX, Pool, checked_slots
from folkmoot.primitives.locking.rate_limiter import RateLimiter, quota_config
from folkmoot.primitives.locking.read_write_lock import ReadWriteLock
from folkmoot.primitives.locking.semaphore import Semaphore
from folkmoot.primitives.locking.semaphore_machine import SemaphoreMachine
from folkmoot.primitives.maps.counter_map import CounterMap
from folkmoot.primitives.maps.map import Map
from folkmoot.primitives.maps.map_settings import creation_config
from folkmoot.primitives.maps.sorted_map import SortedMap
from folkmoot.primitives.messaging.queue import Queue
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.primitives.messaging.schedule import Schedule
from folkmoot.primitives.messaging.topic import Topic, TopicRetention
from folkmoot.primitives.values.encoding import ResourceCodec

if TYPE_CHECKING:
    from folkmoot.primitives.values.encoding import Codec, CodecName

V = TypeVar("V")


class ClusterPrimitives:
    """The methods that `Cluster` inherits for obtaining primitives."""

    _client: Client
    _machines: tuple[type[Machine], ...]

    @overload
    def map(
        self,
        name: str,
        type: None = None,
        *,
        codec: CodecName | Codec[Any] | None = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> Map[Any]: ...
    @overload
    def map(
        self,
        name: str,
        type: type[V],
        *,
        codec: CodecName | None = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> Map[V]: ...
    @overload
    def map(
        self,
        name: str,
        type: TypeForm[Form],
        *,
        codec: CodecName | None = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> Map[Form]: ...
    def map(
        self,
        name: str,
        type: Any = None,
        *,
        codec: Any = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> Map[Any]:
        """Return the named key-value map.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
            history: Number of recent changes that the map retains, for `watch(since=)`.
            history_bytes: Maximum total size of those changes. The default is 16 MiB.
        """
        config = creation_config(history, history_bytes)
        resource = self._builtin(name, "map", config=config)
        return Map(resource, type, codec=_bound(resource, codec))

    def lock(self, name: str, *, lock_delay: Duration | None = None) -> Lock:
        """Return the named distributed lock.

        Args:
            name: The resource's name.
            lock_delay: Seconds to delay the next grant after a holder is lost. A normal release is
                not delayed.
        """
        config = to_stored(LockMachine, lock_delay=lock_delay)
        return Lock(self._builtin(name, "lock", config=config))

    def read_write_lock(self, name: str) -> ReadWriteLock:
        """Return the named read-write lock."""
        return ReadWriteLock(self._builtin(name, "read_write_lock"))

    def semaphore(self, name: str, *, permits: int | None = None) -> Semaphore:
        """Return the named semaphore.

        Args:
            name: The resource's name.
            permits: The most permits that may be held when this object's requests are granted. By
                default, the number that a request last carried, or 1.
        """
        config = to_stored(SemaphoreMachine, permits=permits)
        return Semaphore(self._builtin(name, "semaphore", config=config))

    def pool(self, name: str, slots: Iterable[V]) -> Pool[V]:
        """Return the named pool, which lends each of its slots to one holder at a time.

        Args:
            name: The prefix of the names of the pool's locks.
            slots: The strings or integers that this object chooses from, such as GPUs or ports.
                Other clients may pass other lists.

        Raises:
            UsageError: `slots` is empty, repeats a slot, or has one of another type.
            LimitExceeded: There are more than 10,000 slots.
        """
        check_name(name, self._client.limits.name_bytes_max)
        return Pool(self._builtin(name + TURN_SUFFIX, "lock"), checked_slots(name, slots))

    @overload
    def election(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] | None = None
    ) -> Election[Any]: ...
    @overload
    def election(
        self, name: str, type: type[V], *, codec: CodecName | None = None
    ) -> Election[V]: ...
    @overload
    def election(
        self, name: str, type: TypeForm[Form], *, codec: CodecName | None = None
    ) -> Election[Form]: ...
    def election(self, name: str, type: Any = None, *, codec: Any = None) -> Election[Any]:
        """Return the named leader election.

        Args:
            name: The resource's name.
            type: The type of the values that candidates publish.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
        """
        resource = self._builtin(name, "election")
        return Election(resource, type, codec=_bound(resource, codec))

    def counter(self, name: str, *, bounds: tuple[int | None, int | None] | None = None) -> Counter:
        """Return the named counter.

        Args:
            name: The resource's name.
            bounds: Inclusive `(lowest, highest)` values. `None` stands for the signed 64-bit limit.

        Raises:
            ConfigError: `bounds` is not a pair.
        """
        config = Counter.configuration(bounds)
        if bounds is not None and not config:  # explicitly unbounded, unlike no argument
            config = {"low": INT_MIN}
        return Counter(self._builtin(name, "counter", config=config))

    def latch(self, name: str, *, count: int | None = None) -> Latch:
        """Return the named countdown latch.

        Args:
            name: The resource's name.
            count: The initial count, or `None` if another client supplies it.
        """
        return Latch(self._builtin(name, "latch"), count)

    def barrier(self, name: str, *, parties: int) -> Barrier:
        """Return the named barrier.

        Args:
            name: The resource's name.
            parties: Number of parties in each round.
        """
        config = to_stored(BarrierMachine, parties=integer(parties, "parties", 1))
        return Barrier(self._builtin(name, "barrier", config=config))

    def double_barrier(self, name: str, *, parties: int) -> DoubleBarrier:
        """Return the named double barrier.

        Args:
            name: The resource's name.
            parties: Number of parties in each round.
        """
        config = to_stored(DoubleBarrierMachine, parties=integer(parties, "parties", 1))
        return DoubleBarrier(self._builtin(name, "double_barrier", config=config))

    @overload
    def value(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] | None = None
    ) -> Value[Any]: ...
    @overload
    def value(self, name: str, type: type[V], *, codec: CodecName | None = None) -> Value[V]: ...
    @overload
    def value(
        self, name: str, type: TypeForm[Form], *, codec: CodecName | None = None
    ) -> Value[Form]: ...
    def value(self, name: str, type: Any = None, *, codec: Any = None) -> Value[Any]:
        """Return the named single value.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
        """
        resource = self._builtin(name, "value")
        return Value(resource, type, codec=_bound(resource, codec))

    @overload
    def sorted_map(
        self,
        name: str,
        type: None = None,
        *,
        codec: CodecName | Codec[Any] | None = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> SortedMap[Any]: ...
    @overload
    def sorted_map(
        self,
        name: str,
        type: type[V],
        *,
        codec: CodecName | None = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> SortedMap[V]: ...
    @overload
    def sorted_map(
        self,
        name: str,
        type: TypeForm[Form],
        *,
        codec: CodecName | None = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> SortedMap[Form]: ...
    def sorted_map(
        self,
        name: str,
        type: Any = None,
        *,
        codec: Any = None,
        history: int | None = None,
        history_bytes: int | None = None,
    ) -> SortedMap[Any]:
        """Return the named sorted map.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
            history: Number of recent changes that the map retains, for `watch(since=)`.
            history_bytes: Maximum total size of those changes. The default is 16 MiB.
        """
        config = creation_config(history, history_bytes)
        resource = self._builtin(name, "sorted_map", config=config)
        return SortedMap(resource, type, codec=_bound(resource, codec))

    @overload
    def multi_map(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] | None = None
    ) -> MultiMap[Any]: ...
    @overload
    def multi_map(
        self, name: str, type: type[V], *, codec: CodecName | None = None
    ) -> MultiMap[V]: ...
    @overload
    def multi_map(
        self, name: str, type: TypeForm[Form], *, codec: CodecName | None = None
    ) -> MultiMap[Form]: ...
    def multi_map(self, name: str, type: Any = None, *, codec: Any = None) -> MultiMap[Any]:
        """Return the named multimap, which stores a set of values for each key.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
        """
        resource = self._builtin(name, "multi_map")
        return MultiMap(resource, type, codec=_bound(resource, codec))

    @overload
    def list(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] | None = None
    ) -> List[Any]: ...
    @overload
    def list(self, name: str, type: type[V], *, codec: CodecName | None = None) -> List[V]: ...
    @overload
    def list(
        self, name: str, type: TypeForm[Form], *, codec: CodecName | None = None
    ) -> List[Form]: ...
    def list(self, name: str, type: Any = None, *, codec: Any = None) -> List[Any]:
        """Return the named list.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
        """
        resource = self._builtin(name, "list")
        return List(resource, type, codec=_bound(resource, codec))

    @overload
    def tree(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] | None = None
    ) -> Tree[Any]: ...
    @overload
    def tree(self, name: str, type: type[V], *, codec: CodecName | None = None) -> Tree[V]: ...
    @overload
    def tree(
        self, name: str, type: TypeForm[Form], *, codec: CodecName | None = None
    ) -> Tree[Form]: ...
    def tree(self, name: str, type: Any = None, *, codec: Any = None) -> Tree[Any]:
        """Return the named tree, which stores values at paths such as `"/a/b"`.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
        """
        resource = self._builtin(name, "tree")
        return Tree(resource, type, codec=_bound(resource, codec))

    @overload
    def group(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] | None = None
    ) -> Group[Any]: ...
    @overload
    def group(self, name: str, type: type[V], *, codec: CodecName | None = None) -> Group[V]: ...
    @overload
    def group(
        self, name: str, type: TypeForm[Form], *, codec: CodecName | None = None
    ) -> Group[Form]: ...
    def group(self, name: str, type: Any = None, *, codec: Any = None) -> Group[Any]:
        """Return the named membership group.

        Args:
            name: The resource's name.
            type: The type of the values that members publish.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
        """
        resource = self._builtin(name, "group")
        return Group(resource, type, codec=_bound(resource, codec))

    def set(self, name: str) -> Set:
        """Return the named set of strings."""
        return Set(self._builtin(name, "set"))

    def counter_map(self, name: str) -> CounterMap:
        """Return the named map of counters."""
        return CounterMap(self._builtin(name, "counter_map"))

    def registry(self, name: str) -> Registry:
        """Return the named service registry."""
        return Registry(self._builtin(name, "registry"))

    def id_generator(self, name: str, *, block: int = 1) -> IdGenerator:
        """Return the named generator of unique IDs.

        Args:
            name: The resource's name.
            block: Number of IDs to reserve with each request to the cluster.
        """
        return IdGenerator(self._builtin(name, "id_generator"), block=block)

    def rate_limiter(
        self,
        name: str,
        *,
        rate: float,
        per: Duration | None = None,
        burst: int | None = None,
        window: Duration | Literal["day", "month"] | None = None,
        timezone: str | tzinfo | None = None,
    ) -> RateLimiter:
        """Return the named rate limiter.

        Args:
            name: The resource's name.
            rate: Number of permits per period. A fraction is stored as the next whole number over a
                longer period, so 0.5 becomes `rate=1, per=2`.
            per: The period in seconds, at least 0.001. The default is 1.
            burst: Maximum number of permits available at once. The default is `rate`.
            window: Make the limiter a quota, which admits `rate` permits in each window: a calendar
                `"day"` or `"month"`, or a number of seconds, counted from the Unix epoch.
            timezone: The IANA name or `tzinfo` of the zone of a day or month. The default is UTC.

        Raises:
            UsageError: An argument is invalid, or has no meaning beside another.
        """
        calendar = None
        if isinstance(window, str):
            calendar = Calendar(window, "UTC" if timezone is None else timezone)
        elif timezone is not None:
            raise UsageError(f"timezone={timezone!r} needs window='day' or window='month'")
        if window is None:
            config = RateLimiter.configuration(rate, 1 if per is None else per, burst)
        elif per is None and burst is None:
            config = quota_config(rate, window, calendar)
        else:
            raise UsageError(
                f"window={window!r} makes a quota, which has no per or burst: remove those, or use "
                "two limiters in one transaction"
            )
        resource = self._builtin(name, "rate_limiter", config=config)
        return RateLimiter(resource, calendar) if calendar else RateLimiter(resource)

    @overload
    def queue(
        self,
        name: str,
        type: None = None,
        *,
        codec: CodecName | Codec[Any] | None = None,
        size: int | None = None,
        attempts: int | None = None,
        dead_letters: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[Any]: ...
    @overload
    def queue(
        self,
        name: str,
        type: type[V],
        *,
        codec: CodecName | None = None,
        size: int | None = None,
        attempts: int | None = None,
        dead_letters: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[V]: ...
    @overload
    def queue(
        self,
        name: str,
        type: TypeForm[Form],
        *,
        codec: CodecName | None = None,
        size: int | None = None,
        attempts: int | None = None,
        dead_letters: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[Form]: ...
    def queue(
        self,
        name: str,
        type: Any = None,
        *,
        codec: Any = None,
        size: int | None = None,
        attempts: int | None = None,
        dead_letters: int | None = None,
        retry_delay: Duration = 1,
    ) -> Queue[Any]:
        """Return the named work queue.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
            size: The number of jobs at which this object's `put()` is refused. The default is
                100,000.
            attempts: Number of deliveries after which a job that fails in this object's workers is
                dead-lettered. The default is 10; 0 retries forever.
            dead_letters: Number of dead letters to keep, from 1 to 100,000. Each further one
                deletes the oldest. By default, none is deleted.
            retry_delay: Seconds before a job that this client failed is delivered again. It
                doubles with each attempt.
        """
        config = to_stored(QueueMachine, size=size, attempts=attempts, dead_letters=dead_letters)
        resource = self._builtin(name, "queue", config=config)
        return Queue(resource, type, codec=_bound(resource, codec), retry_delay=retry_delay)

    def schedule(
        self,
        name: str,
        cron: str | None = None,
        *,
        every: Duration | None = None,
        timezone: str | tzinfo = "UTC",
    ) -> Schedule:
        """Return the named schedule.

        All processes that run it must use the same timing. To inspect or control it without
        running it, omit both `cron` and `every`.

        Args:
            name: The resource's name.
            cron: A cron expression.
            every: An interval in seconds, as an alternative to `cron`.
            timezone: The IANA name or `tzinfo` of the zone in which `cron` is evaluated.
                The default is UTC, not the local zone.

        Raises:
            UsageError: Both `cron` and `every` are given, one is invalid, or `timezone` is given
                without `cron`.
        """
        if cron is not None and every is not None:
            raise UsageError(
                f"schedule({name!r}, {cron!r}, every={every!r}): pass cron or every, not both"
            )
        if cron is None and str(timezone or "UTC") != "UTC":
            raise UsageError(
                f"schedule({name!r}, timezone={timezone!r}): a time zone applies only to a cron "
                "expression, so pass one, or omit timezone="
            )
        occurrences = Every(every) if every is not None else cron and Cron(cron, timezone)
        return Schedule(self._builtin(name, "schedule"), occurrences or None)

    def _time_of_day(self) -> float:
        """Return the time by the clock of schedules, for one that has no timing of its own."""
        return Clock.now()

    @overload
    def topic(
        self,
        name: str,
        type: None = None,
        *,
        codec: CodecName | Codec[Any] | None = None,
        **retention: Unpack[TopicRetention],
    ) -> Topic[Any]: ...
    @overload
    def topic(
        self,
        name: str,
        type: type[V],
        *,
        codec: CodecName | None = None,
        **retention: Unpack[TopicRetention],
    ) -> Topic[V]: ...
    @overload
    def topic(
        self,
        name: str,
        type: TypeForm[Form],
        *,
        codec: CodecName | None = None,
        **retention: Unpack[TopicRetention],
    ) -> Topic[Form]: ...
    def topic(
        self,
        name: str,
        type: Any = None,
        *,
        codec: Any = None,
        **retention: Unpack[TopicRetention],
    ) -> Topic[Any]:
        """Return the named publish/subscribe topic.

        Args:
            name: The resource's name.
            type: The type of the values. By default, any value that the codec supports.
            codec: A built-in codec's name or a `Codec`. By default, the recorded one, or msgpack.
            **retention: Retention limits: `count` (messages), `bytes` and `age` (seconds).
                `remove_idle=True` removes the topic once it is empty and unused.
        """
        config = Topic.configuration(**retention)
        resource = self._builtin(name, "topic", config=config)
        return Topic(resource, type, codec=_bound(resource, codec))

    def _builtin(
        self, name: str, type_name: str, config: Mapping[str, object] | None = None
    ) -> ResourceHandle:
        for machine in self._machines:
            if machine.type_name == type_name and not is_ours(machine):
                raise UsageError(
                    f"The built-in {type_name} is unavailable because {machine.__name__} has its "
                    f"type_name. Use cluster.resource({machine.__name__}, {name!r})."
                )
        return self._client.resource(name, type_name, config=config)

    def resource(
        self, machine: type[Machine], name: str, config: Mapping[str, object] | None = None
    ) -> ResourceHandle:
        """Return a handle to a resource backed by a custom state machine.

        Register the machine with the servers through `open(machines=...)` or `Node(machines=...)`.

        Args:
            machine: The state machine's class.
            name: The resource's name.
            config: The configuration passed to the machine when the resource is created.

        Returns:
            A handle for calls such as `stock.command(Stock.take, 3)`.

        Raises:
            UsageError: `machine` is not a state machine class.
        """
        if not hasattr(machine, "type_name"):
            raise UsageError(
                f"resource({machine!r}, ...): the first argument must be a Machine class"
            )
        found = self._client.resource(name, machine.type_name, machine.type_version, config)
        found.machine = machine
        return found


def _bound(resource: ResourceHandle, codec: object) -> Any:
    """Wrap a `codec=` argument, to tie it to the codec that the cluster records for the resource.

    The proxy can then create that record, and uses the recorded codec if `codec` is None.
    """
    return ResourceCodec(resource.target, codec)
