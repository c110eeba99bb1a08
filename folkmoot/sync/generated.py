"""The classes of `folkmoot.sync`, GENERATED from the asynchronous ones: do not edit.

`pytest --rewrite tests/sync` writes it; tests/sync/generator.py says how.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Generic, Literal, ParamSpec, Self, TypeVar, Unpack, cast, overload

from folkmoot.cluster import Names, Resources
from folkmoot.core.client.stats import ClientStats
from folkmoot.core.state.machine import Machine
from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import instead
from folkmoot.explanation import Explanation
from folkmoot.primitives import barrier as _barrier
from folkmoot.primitives import counter as _counter
from folkmoot.primitives import counter_map as _counter_map
from folkmoot.primitives import double_barrier as _double_barrier
from folkmoot.primitives import election as _election
from folkmoot.primitives import group as _group
from folkmoot.primitives import id_generator as _id_generator
from folkmoot.primitives import latch as _latch
from folkmoot.primitives import list as _list
from folkmoot.primitives import lock as _lock
from folkmoot.primitives import map as _map
from folkmoot.primitives import multi_map as _multi_map
from folkmoot.primitives import queue as _queue
from folkmoot.primitives import rate_limiter as _rate_limiter
from folkmoot.primitives import read_write_lock as _read_write_lock
from folkmoot.primitives import registry as _registry
from folkmoot.primitives import schedule as _schedule
from folkmoot.primitives import semaphore as _semaphore
from folkmoot.primitives import set as _set
from folkmoot.primitives import sorted_map as _sorted_map
from folkmoot.primitives import topic as _topic
from folkmoot.primitives import tree as _tree
from folkmoot.primitives import value as _value
from folkmoot.primitives._held import HeldChange, HeldDescription
from folkmoot.primitives._options import Fence, ReadOptions, WriteOptions
from folkmoot.primitives._subscription import BUFFER_MESSAGES
from folkmoot.primitives._values import Codec, CodecName
from folkmoot.primitives._watch import BUFFER_EVENTS
from folkmoot.primitives.barrier import BarrierChange, BarrierDescription
from folkmoot.primitives.counter import CounterChange, CounterDescription, Reading
from folkmoot.primitives.double_barrier import DoubleBarrierChange, DoubleBarrierDescription
from folkmoot.primitives.election import (
    Candidate,
    CandidateChange,
    ElectionChange,
    ElectionDescription,
    Leader,
)
from folkmoot.primitives.latch import LatchChange, LatchDescription
from folkmoot.primitives.list import ListChange, ListDescription
from folkmoot.primitives.lock import LockChange, LockDescription
from folkmoot.primitives.map import _UNSET, MODIFY_ATTEMPTS, Deletion, _Unset
from folkmoot.primitives.map_types import Entry, MapDescription, MapSnapshot
from folkmoot.primitives.map_watch import MapChange
from folkmoot.primitives.queue import QueueDescription, QueueItem
from folkmoot.primitives.registry import Instance
from folkmoot.primitives.schedule import ScheduleDescription
from folkmoot.primitives.topic import TopicDescription, TopicRetention
from folkmoot.sync.grant import (
    Entered,
    Firing,
    Grant,
    Guarded,
    Locks,
    Task,
    Term,
    call_here,
    call_under,
    counterpart_of,
    exclusive,
    obtain,
    obtain_any,
)
from folkmoot.sync.hand_over import HandOver
from folkmoot.sync.kept import Membership, Registration
from folkmoot.sync.proxy import ClusterBase, Proxy
from folkmoot.sync.reader import Consumer, Messages, StateChanges, Watch
from folkmoot.sync.resource import ResourceHandle
from folkmoot.sync.transaction import Transaction

D = TypeVar("D")
P = ParamSpec("P")
R = TypeVar("R")
V = TypeVar("V")
__all__ = [
    "Barrier",
    "Cluster",
    "Counter",
    "CounterMap",
    "DoubleBarrier",
    "Election",
    "Group",
    "IdGenerator",
    "Latch",
    "List",
    "Lock",
    "Map",
    "MultiMap",
    "Queue",
    "RateLimiter",
    "ReadWriteLock",
    "Registry",
    "Schedule",
    "Semaphore",
    "Set",
    "SortedMap",
    "Topic",
    "Tree",
    "Value",
]


@instead(
    {
        "x[key]": "m.get(key)",
        "x[key] =": "m.set(key, value)",
        "del x[key]": "m.delete(key)",
        "in": "m.contains(key)",
        "for": "for key, value in m.items():",
        "async for": "with m.watch() as changes:",
        "len": "m.size()",
        "update": "m.set_many(values)",
        "setdefault": "m.create(key, value)",
        "put": "m.set(key, value)",
        "add": "m.create(key, value)",
        "remove": "m.delete(key)",
        "incr": "cluster.counter(name).add(1)",
    }
)
class Map(Proxy[_map.Map[V]], Generic[V]):
    """A map from str to V.

    Making one does no I/O. Mutations return their revision; where they return something else, it is
    in `revision` as well. An operation that is interrupted by Ctrl-C, or runs out of time, may have
    been sent and applied all the same; nothing is ever applied twice.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied).
    """

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision

    def set(
        self,
        key: str,
        value: V,
        *,
        ttl: Duration | None = None,
        if_version: int | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set a key, for `ttl` or for ever; return the revision. Watches hear Changed.

        With `owned`, it is deleted when this client's session ends, whoever sets it meanwhile.

        Raises ConditionFailed (not applied) where `if_version` is not the key's version, 0 being
        that of an absent one, and where another session owns the key that is to be `owned`.
        """
        return self._run(
            lambda: self._async.set(
                key, value, ttl=ttl, if_version=if_version, owned=owned, **options
            )
        )

    def get_and_set(
        self, key: str, value: V, *, ttl: Duration | None = None, **options: Unpack[WriteOptions]
    ) -> V | None:
        """Set a key; return what it was before, or None. Watches hear Changed.

        Raises DecodeError (applied) where that is nothing that the codec knows.
        """
        return self._run(lambda: self._async.get_and_set(key, value, ttl=ttl, **options))

    def create(
        self,
        key: str,
        value: V,
        *,
        ttl: Duration | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int | None:
        """Set a key that is absent; return the revision, or None where it is there.

        With `owned`, it is deleted when this client's session ends.
        """
        return self._run(lambda: self._async.create(key, value, ttl=ttl, owned=owned, **options))

    def replace(
        self,
        key: str,
        value: V,
        *,
        if_value: V | _Unset = _UNSET,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> int | None:
        """Set a key that is there; return the revision, or None where it is absent.

        With `if_value`, only where it has that value: compare and set. Else it returns None too.
        In a transaction the stored bytes are compared, which for a dict or a class may differ
        though the values are equal: prefer `set(if_version=)` there.
        """
        return self._run(
            lambda: self._async.replace(key, value, if_value=if_value, ttl=ttl, **options)
        )

    def set_many(
        self,
        values: Mapping[str, V],
        *,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set all of these keys in one entry, all or none; return the revision that they share.

        Raises TooLarge where they do not fit into one frame, and BadCommand (not applied) where a
        session owns one of them.
        """
        return self._run(lambda: self._async.set_many(values, ttl=ttl, **options))

    @overload
    def pop(self, key: str, **options: Unpack[WriteOptions]) -> V | None: ...

    @overload
    def pop(self, key: str, default: D, **options: Unpack[WriteOptions]) -> V | D: ...

    def pop(self, key: str, default: object = None, **options: Unpack[WriteOptions]) -> object:
        """Remove a key and return what it was, or `default`. Watches hear Deleted.

        Raises DecodeError (applied) where that is nothing that the codec knows.
        """
        return self._run(lambda: self._async.pop(key, default, **options))

    def delete(
        self, key: str, *, if_version: int | None = None, **options: Unpack[WriteOptions]
    ) -> int | None:
        """Remove a key; return the revision, or None where it is absent. Watches hear Deleted.

        Raises ConditionFailed (not applied) where `if_version` is not the key's version.
        """
        return self._run(lambda: self._async.delete(key, if_version=if_version, **options))

    def delete_prefix(self, prefix: str, **options: Unpack[WriteOptions]) -> int:
        """Remove all keys with a prefix; return how many. Watches hear Deleted for each.

        More than 1000 go in several entries, one after the other. An error behind the first says
        how many are gone, and its `applied` is "maybe", whatever its class: call it again.
        """
        return self._run(lambda: self._async.delete_prefix(prefix, **options))

    def clear(self, **options: Unpack[WriteOptions]) -> int:
        """Remove all keys; return the revision. Watches hear Deleted, or Resync for many."""
        return self._run(lambda: self._async.clear(**options))

    def touch(
        self, key: str, ttl: Duration | None = None, **options: Unpack[WriteOptions]
    ) -> int | None:
        """Give a key a new time to live, or none; return the revision, or None where it is absent.

        The version stays, and watches hear nothing.
        """
        return self._run(lambda: self._async.touch(key, ttl, **options))

    def check(self, key: str, *, if_version: int, **options: Unpack[WriteOptions]) -> None:
        """Raise ConditionFailed unless a key has this version, 0 being that of an absent one.

        For a transaction that relies on a key and does not change it.
        """
        self._run(lambda: self._async.check(key, if_version=if_version, **options))

    def modify(
        self,
        key: str,
        function: Callable[[V | None], V | Deletion],
        *,
        attempts: int = MODIFY_ATTEMPTS,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> V | None:
        """Set a key to `function(its value)`, None being that of an absent one; return the result.

        Where that is DELETE, the key is removed, and None returned.

        Threads of one process take turns at a key. Where another client changes it between, the
        function is called again, with the new value, a little later. The time to live stays as it
        is. Raises, with nothing applied, ConditionFailed after so many attempts, whatever the
        function raises, and UsageError where it returns None, as one that works in place does.

        The whole value is written, as by `set`: stored fields that this program's class lacks are
        lost.
        """
        compute = call_here(function)
        modify = self._async._modify  # noqa: SLF001 - what `modify` does itself
        return self._run(lambda: modify(key, compute, attempts, fence, timeout))

    @overload
    def get(self, key: str, **options: Unpack[ReadOptions]) -> V | None: ...

    @overload
    def get(self, key: str, default: D, **options: Unpack[ReadOptions]) -> V | D: ...

    def get(self, key: str, default: object = None, **options: Unpack[ReadOptions]) -> object:
        """Return a key's value, or `default` where it is absent. Raises DecodeError."""
        return self._run(lambda: self._async.get(key, default, **options))

    def entry(self, key: str, **options: Unpack[ReadOptions]) -> Entry[V] | None:
        """Return a key's value with its version and time to live, or None where it is absent."""
        return self._run(lambda: self._async.entry(key, **options))

    def get_many(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> dict[str, V]:
        """Return those of these keys that are there, at one revision, in the given order.

        Raises LimitExceeded where their values are more than a page (256 KiB).
        """
        return self._run(lambda: self._async.get_many(keys, **options))

    def contains(self, key: str, **options: Unpack[ReadOptions]) -> bool:
        """Say whether a key is there."""
        return self._run(lambda: self._async.contains(key, **options))

    def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of keys."""
        return self._run(lambda: self._async.size(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> MapDescription:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def keys(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[str]:
        """Return the keys with `prefix`, from `start` on and below `stop`, at most `limit` of them.

        Raises Overloaded where they are many pages that change too fast.
        """
        return self._run(
            lambda: self._async.keys(prefix=prefix, start=start, stop=stop, limit=limit, **options)
        )

    def values(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[V]:
        """Return the values of these keys (see `keys`); Undecodable stands for what is none."""
        return self._run(
            lambda: self._async.values(
                prefix=prefix, start=start, stop=stop, limit=limit, **options
            )
        )

    def items(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[tuple[str, V]]:
        """Return these keys with their values (see `keys` and `values`)."""
        return self._run(
            lambda: self._async.items(prefix=prefix, start=start, stop=stop, limit=limit, **options)
        )

    def snapshot(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> MapSnapshot[V]:
        """Return these keys with their values (see `items`), and the revision that this is."""
        return self._run(
            lambda: self._async.snapshot(
                prefix=prefix, start=start, stop=stop, limit=limit, **options
            )
        )

    def watch(
        self,
        *,
        key: str | None = None,
        prefix: str | None = None,
        initial: bool = False,
        buffer: int = BUFFER_EVENTS,
    ) -> Watch[MapChange[V]]:
        """Return a watch of all keys, of one, or of a prefix, to be entered with `with`.

        It yields Changed, Deleted and, where changes were missed, Resync with all there is now.
        With `initial`, a Resync comes first. A reader that is more than `buffer` changes behind
        gets a Resync in their place. Once the map is deleted it raises ResourceDeleted.
        """
        return Watch(
            self._cluster,
            lambda: self._async.watch(key=key, prefix=prefix, initial=initial, buffer=buffer),
        )


@instead(
    {
        "await": "grant = lock.acquire()",
        "locked": "lock.describe().holder",
        "try_acquire": "lock.acquire_nowait()",
        "acquire(blocking=)": "lock.acquire_nowait()",
        "unlock": "lock.release()",
        "token": "with lock as held:` and `held.token",
        "held": "with lock as held:` and `held.held",
        "owned": "with lock as held:` and `held.held",
        "async with": "with lock:",
    }
)
class Lock(Entered[_lock.Lock]):
    """A fair lock that one thread at a time holds, in all processes that use its name.

    Making one does no I/O, and one object serves any number of threads. The grant is what is owned:
    several thread of one client wait for each other as those of different clients do.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (nothing is held) or OutcomeUnknown.
    """

    def hold(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Guarded[Grant]:
        """Hold the lock around a body: `with lock.hold(timeout=5) as held`.

        Entering raises as `acquire` does. When the lock is lost the body is told (see `held.lost`),
        before another session can have it, and LockLost is raised in any case. A body that ends by
        itself, or by an error of its own, releases.
        """
        return Guarded(
            self._cluster,
            Grant,
            lambda: self._async.hold(timeout=timeout, ttl=ttl, label=label),
            f"{self!r}.hold()",
        )

    def acquire(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Grant:
        """Wait for the lock, at most for `timeout`; return the grant. Watches hear Granted.

        Prefer `hold`: nothing is guarded until the grant is entered with `with`, and a grant
        that is forgotten is held until the session ends. A `timeout` of 0 does not wait for others.

        `ttl`: held for longer, the body is told (see `held.lost`), and the lock passes on when that
        has ended, or at once if the grant was not entered; `extend` gives more time. Without it a
        lock is held for as long as its session lives. `label`: what operators see in `describe`.

        Interrupted by Ctrl-C, the wait is withdrawn, and the lock given back if it was granted
        meanwhile. Raises LockTimeout (not held, withdrawn), UsageError where this thread has the
        lock already or waits for it, SessionExpired (not held), and LimitExceeded where too many
        wait.
        """
        return obtain(
            self._cluster, Grant, lambda: self._async.acquire(timeout=timeout, ttl=ttl, label=label)
        )

    def acquire_nowait(self) -> Grant:
        """Take the lock if it is free; return the grant.

        Raises WouldBlock where the cluster says that it is not, to its holder as well; and
        Unavailable (not held) where no server could be asked, after `connect_timeout_s`.
        """
        return obtain(self._cluster, Grant, lambda: self._async.acquire_nowait())

    def break_lock(
        self, *, token: int | None = None, timeout: Duration | None = None
    ) -> int | None:
        """Take the lock from its holder: for operators. Return the token broken, None if none.

        The next in the queue is granted in the same entry, and the holder is told: its body is told
        (see `held.lost`) when the event arrives, so for a moment two bodies may run. Only the token
        tells them apart. With `token`, NotHeld (not applied) is raised where that is not the
        holder's. A delay after a lost holder ends as well. Watches hear Lost.
        """
        return self._run(lambda: self._async.break_lock(token=token, timeout=timeout))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[LockChange]:
        """Return a watch of who holds the lock, to be entered with `with`.

        It yields Granted, Released and Lost and, where some were missed, Resync with a description
        as its snapshot. With `initial`, a Resync comes first. Once the lock is deleted it raises
        ResourceDeleted.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    def peek(self, **options: Unpack[ReadOptions]) -> str | None:
        """Return the name of the client that is next in line, or None where nobody waits."""
        return self._run(lambda: self._async.peek(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> LockDescription:
        """Return who holds the lock, who waits for it in which order, and since when."""
        return self._run(lambda: self._async.describe(**options))

    def release(self, grant: Grant | None = None) -> None:
        """Give a grant back, as `grant.release()` does; None: what this thread has acquired.

        Raises NotHeld where this thread has none, as it was lost or released before.
        """
        self._run(lambda: self._async.release(counterpart_of(grant)), is_interruptible=False)

    def extend(
        self, grant: Grant | None, ttl: Duration, *, timeout: Duration | None = None
    ) -> None:
        """Let a grant last for `ttl` from now on; None: what this thread has acquired.

        Then its body is told (see `held.lost`), and others get it when that has ended. Raises
        NotHeld (not applied) where it is not held any more.
        """
        self._run(lambda: self._async.extend(counterpart_of(grant), ttl, timeout=timeout))


@instead(
    {
        "with": "with lock.read():` or `with lock.write():",
        "async with": "with lock.read():` or `with lock.write():",
        "await": "with lock.read():` or `with lock.write():",
        "acquire": "lock.acquire_read()` or `lock.acquire_write()",
        "hold": "with lock.read():` or `with lock.write():",
    }
)
class ReadWriteLock(Proxy[_read_write_lock.ReadWriteLock]):
    """A fair lock that many readers or one writer hold, in all processes that use its name.

    Making one does no I/O, and one object serves any number of threads. A task that reads must not
    ask to write, nor the other way round: it would wait for itself, and gets UsageError.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (nothing is held) or OutcomeUnknown.
    """

    def read(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Guarded[Grant]:
        """Hold it beside other readers: `with lock.read(timeout=5) as held`.

        Entering raises as `acquire_read` does. When it is lost the body is told (see `held.lost`),
        before another session can write, and LockLost is raised in any case.
        """
        return Guarded(
            self._cluster,
            Grant,
            lambda: self._async.read(timeout=timeout, ttl=ttl, label=label),
            f"{self!r}.read()",
        )

    def write(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Guarded[Grant]:
        """Hold it alone: `with lock.write(timeout=5) as held`. Else as `read`."""
        return Guarded(
            self._cluster,
            Grant,
            lambda: self._async.write(timeout=timeout, ttl=ttl, label=label),
            f"{self!r}.write()",
        )

    def acquire_read(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Grant:
        """Wait until it can be read, at most for `timeout`; return the grant. Prefer `read`.

        A `timeout` of 0 does not wait for others. `ttl`: held for longer, the body is told (see
        `held.lost`); `extend` gives more time. `label`: what operators see in `describe`.

        Interrupted by Ctrl-C, the wait is withdrawn, and the lock given back if it was granted
        meanwhile. Raises LockTimeout (not held, withdrawn), UsageError where this thread holds it
        already or waits for it, SessionExpired (not held), and LimitExceeded where too many wait.
        """
        return obtain(
            self._cluster,
            Grant,
            lambda: self._async.acquire_read(timeout=timeout, ttl=ttl, label=label),
        )

    def acquire_write(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Grant:
        """Wait until nobody else holds it, as `acquire_read` does. Prefer `write`."""
        return obtain(
            self._cluster,
            Grant,
            lambda: self._async.acquire_write(timeout=timeout, ttl=ttl, label=label),
        )

    def downgrade(self, grant: Grant | None = None, *, timeout: Duration | None = None) -> None:
        """Let a writer go on as a reader, under the same token; nobody writes in between.

        None: what this thread has acquired. Raises NotHeld (not applied) where it is not held.
        """
        self._run(lambda: self._async.downgrade(counterpart_of(grant), timeout=timeout))

    def evict(self, token: int, *, timeout: Duration | None = None) -> bool:
        """Take from its holder what is held under a token: for operators. False: nothing was.

        The next have it in the same entry, and the holder is told: its body is told (see
        `held.lost`) when the event arrives, so for a moment both may run. Only the tokens tell them
        apart.
        """
        return self._run(lambda: self._async.evict(token, timeout=timeout))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[HeldChange]:
        """Return a watch of who holds parts of it, to be entered with `with`.

        It yields Taken and Freed and, where some were missed, Resync with a description as its
        snapshot. With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    def describe(self, **options: Unpack[ReadOptions]) -> HeldDescription:
        """Return who holds how much, who waits in which order, and since when."""
        return self._run(lambda: self._async.describe(**options))

    def release(self, grant: Grant | None = None) -> None:
        """Give a grant back, as `grant.release()` does; None: what this thread has acquired.

        Raises NotHeld where this thread has none, as it was lost or released before.
        """
        self._run(lambda: self._async.release(counterpart_of(grant)), is_interruptible=False)

    def extend(
        self, grant: Grant | None, ttl: Duration, *, timeout: Duration | None = None
    ) -> None:
        """Let a grant last for `ttl` from now on; None: what this thread has acquired.

        Then its body is told (see `held.lost`), and others get it when that has ended. Raises
        NotHeld (not applied) where it is not held any more.
        """
        self._run(lambda: self._async.extend(counterpart_of(grant), ttl, timeout=timeout))


@instead(
    {
        "await": "grant = semaphore.acquire()",
        "locked": "semaphore.describe().held",
        "try_acquire": "semaphore.acquire_nowait()",
        "available_permits": "semaphore.describe().held",
        "async with": "with semaphore:",
    }
)
class Semaphore(Entered[_semaphore.Semaphore]):
    """A fair semaphore: as many hold it as it has permits, in all processes that use its name.

    Making one does no I/O, and one object serves any number of threads. A task may hold several
    grants; it may also wait for itself, if others are free only once it has released.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (nothing is held) or OutcomeUnknown.
    """

    def hold(
        self,
        permits: int = 1,
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
    ) -> Guarded[Grant]:
        """Hold permits around a body: `with semaphore.hold(2, timeout=5) as held`.

        Entering raises as `acquire` does. When they are lost the body is told (see `held.lost`),
        before another session can have them, and SemaphoreLost is raised in any case.
        """
        return Guarded(
            self._cluster,
            Grant,
            lambda: self._async.hold(permits, timeout=timeout, ttl=ttl, label=label),
            f"{self!r}.hold()",
        )

    def acquire(
        self,
        permits: int = 1,
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
    ) -> Grant:
        """Wait for permits, all at once, at most for `timeout`; return the grant. Prefer `hold`.

        `ttl`: held for longer, the body is told (see `held.lost`); `extend` gives more time.
        `label`: what operators see in `describe`.

        Interrupted by Ctrl-C, the wait is withdrawn, and the permits given back if they were
        granted meanwhile. Raises SemaphoreTimeout (not held, withdrawn), SemaphoreLost where
        `resize` leaves fewer than are wanted, SessionExpired (not held), and LimitExceeded where
        there are never so many, or too many wait.
        """
        return obtain(
            self._cluster,
            Grant,
            lambda: self._async.acquire(permits, timeout=timeout, ttl=ttl, label=label),
        )

    def acquire_nowait(self, permits: int = 1) -> Grant:
        """Take permits if they are free; return the grant.

        Raises WouldBlock where the cluster says that they are not, and Unavailable (not held) where
        no server could be asked, after `connect_timeout_s`.
        """
        return obtain(self._cluster, Grant, lambda: self._async.acquire_nowait(permits))

    def drain(self) -> Grant:
        """Take all permits that are free; return the grant, which has their number as its `part`.

        Raises WouldBlock where none are.
        """
        return obtain(self._cluster, Grant, lambda: self._async.drain())

    def keep(self, grant: Grant | None, permits: int, *, timeout: Duration | None = None) -> None:
        """Give back all but so many permits of a grant; None: what this thread has acquired.

        Raises NotHeld (not applied) where it is not held any more.
        """
        self._run(lambda: self._async.keep(counterpart_of(grant), permits, timeout=timeout))

    def resize(self, permits: int, *, timeout: Duration | None = None) -> int:
        """Change how many permits there are, for everybody; return how many there were.

        Nobody loses what he holds, so for a while more may be held than there are. Who waits for
        more than that gets SemaphoreLost. With 0, nobody gets any more.
        """
        return self._run(lambda: self._async.resize(permits, timeout=timeout))

    def release(self, grant: Grant | None = None) -> None:
        """Give a grant back, as `grant.release()` does; None: what this thread has acquired.

        Raises NotHeld where this thread has none, as it was lost or released before.
        """
        self._run(lambda: self._async.release(counterpart_of(grant)), is_interruptible=False)

    def extend(
        self, grant: Grant | None, ttl: Duration, *, timeout: Duration | None = None
    ) -> None:
        """Let a grant last for `ttl` from now on; None: what this thread has acquired.

        Then its body is told (see `held.lost`), and others get it when that has ended. Raises
        NotHeld (not applied) where it is not held any more.
        """
        self._run(lambda: self._async.extend(counterpart_of(grant), ttl, timeout=timeout))

    def evict(self, token: int, *, timeout: Duration | None = None) -> bool:
        """Take from its holder what is held under a token: for operators. False: nothing was.

        The next have it in the same entry, and the holder is told: its body is told (see
        `held.lost`) when the event arrives, so for a moment both may run. Only the tokens tell them
        apart.
        """
        return self._run(lambda: self._async.evict(token, timeout=timeout))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[HeldChange]:
        """Return a watch of who holds parts of it, to be entered with `with`.

        It yields Taken and Freed and, where some were missed, Resync with a description as its
        snapshot. With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    def describe(self, **options: Unpack[ReadOptions]) -> HeldDescription:
        """Return who holds how much, who waits in which order, and since when."""
        return self._run(lambda: self._async.describe(**options))


@instead(
    {
        "with": "with election.lead() as term:",
        "async with": "with election.lead() as term:",
        "await": "with election.lead() as term:",
        "campaign": "with election.lead() as term:",
        "is_leader": "term.held",
        "release": "term.resign()",
    }
)
class Election(Proxy[_election.Election[V]], Generic[V]):
    """An election that candidates in any process take part in.

    Making one does no I/O, and one object serves any number of threads. A candidate's value is what
    others see of it: an address, say. None, and no bytes at all, mean that it says nothing.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied).
    """

    def lead(
        self, *, value: V | None = None, priority: int = 0, timeout: Duration | None = None
    ) -> Guarded[Term[V]]:
        """Lead around a body: `with election.lead(value="me") as term`.

        Entering waits until elected, at most for `timeout` (0: not for others). The body is told
        (see `held.lost`) when the leadership is lost, and LeadershipLost is raised in any case. A
        body that ends by itself, or by an error of its own, resigns.

        Interrupted by Ctrl-C, the candidacy is withdrawn, and a reign that began meanwhile is over.
        Entering raises ElectionTimeout (withdrawn), Unavailable (withdrawn) where with a timeout of
        0 the cluster could not be asked, LeadershipLost where the candidacy was evicted, UsageError
        where this thread leads or waits already, and SessionExpired (withdrawn).
        """
        return Guarded(
            self._cluster,
            Term,
            lambda: self._async.lead(value=value, priority=priority, timeout=timeout),
            f"{self!r}.lead()",
        )

    def acquire(
        self, *, value: V | None = None, priority: int = 0, timeout: Duration | None = None
    ) -> Term[V]:
        """Wait until elected; return the term. Prefer `lead`: this guards no code, and it is up to
        you to call `term.resign()`, or to enter the term.

        Raises as entering `lead` does.
        """
        return obtain(
            self._cluster,
            Term,
            lambda: self._async.acquire(value=value, priority=priority, timeout=timeout),
        )

    def run(
        self, function: Callable[[Term[V]], R], *, value: V | None = None, priority: int = 0
    ) -> R:
        """Campaign for ever, and call `function(term)` whenever elected; return what it returns.

        Deposed, the call is told (see `term.lost`), and the campaign goes on at the end of the
        queue: also after `resign`, an eviction, the loss of a session, an outage and a full disk.
        What the function raises ends it, unless that is the loss of the leadership or of what was
        going on at that moment.
        """
        lead = call_under(self._cluster, function, Term)
        return self._run(lambda: self._async.run(lead, value=value, priority=priority))

    def leader(self, **options: Unpack[ReadOptions]) -> Leader[V] | None:
        """Return who leads, or None."""
        return self._run(lambda: self._async.leader(**options))

    def candidates(self, **options: Unpack[ReadOptions]) -> tuple[Candidate[V], ...]:
        """Return who waits to lead, in order."""
        return self._run(lambda: self._async.candidates(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> ElectionDescription[V]:
        """Return who leads, who waits in which order, and since when."""
        return self._run(lambda: self._async.describe(**options))

    def resign(
        self,
        candidate: Candidate[V] | Leader[V] | int | None = None,
        *,
        timeout: Duration | None = None,
    ) -> int:
        """End a candidacy of this client, leading or waiting, or all; return how many.

        Its thread gets LeadershipLost with the cause "resigned". A leader's body is told (see
        `held.lost`), and the leadership passes when that has ended, which may be after this has
        returned.
        """
        return self._run(lambda: self._async.resign(candidate, timeout=timeout))

    def proclaim(self, value: V | None, *, timeout: Duration | None = None) -> int:
        """Change the value of the leader, who is of this client; return the revision.

        Watches hear Proclaimed. Raises NotHeld (not applied) where no thread of this client leads.
        """
        return self._run(lambda: self._async.proclaim(value, timeout=timeout))

    def promote(self, candidate: Candidate[V] | int, *, timeout: Duration | None = None) -> bool:
        """Put a candidate at the head of the queue; False where it does not wait (any more)."""
        return self._run(lambda: self._async.promote(candidate, timeout=timeout))

    def transfer_to(
        self, candidate: Candidate[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """Put a candidate at the head and ask the leader to go; False where it does not wait.

        The leader's body is told (see `held.lost`), and when it has ended the candidate leads: so
        not yet when this returns, and never at the same time. A leader that does not end can be
        evicted.
        """
        return self._run(lambda: self._async.transfer_to(candidate, timeout=timeout))

    def evict(
        self, candidate: Candidate[V] | Leader[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """End a candidacy, leading or waiting, at once; False where there is none.

        A leader's body is told (see `held.lost`) when the event arrives, so for a moment two may
        run; only the token tells them apart. Watches hear Vacant.
        """
        return self._run(lambda: self._async.evict(candidate, timeout=timeout))

    def watch(
        self, *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[ElectionChange[V]]:
        """Return a watch of the reigns, in order, to be entered with `with`.

        It yields Elected, Proclaimed and Vacant and, where some were missed, Resync with the
        present Leader (or None) as its snapshot. With `initial`, a Resync comes first. Once the
        election is deleted it raises ResourceDeleted.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    def watch_candidates(
        self, *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[CandidateChange[V]]:
        """Return a watch of who waits to lead, to be entered with `with`.

        It yields CandidateJoined and CandidateLeft and, where some were missed, Resync with the
        first candidates, in order, as its snapshot. With `initial`, a Resync comes first.
        """
        return Watch(
            self._cluster, lambda: self._async.watch_candidates(initial=initial, buffer=buffer)
        )


@instead(
    {
        "await": "counter.get()",
        "incr": "counter.add(1)",
        "increment": "counter.add(1)",
        "decr": "counter.add(-1)",
        "decrement": "counter.add(-1)",
        "value": "counter.get()",
        "reset": "counter.set(0)",
        "inc": "counter.add(1)",
        "dec": "counter.add(-1)",
        "+=": "counter.add(1)",
        "-=": "counter.add(-1)",
    }
)
class Counter(Proxy[_counter.Counter]):
    """A replicated integer.

    Making one does no I/O. What changes it leaves the revision in `revision`. An operation that is
    interrupted by Ctrl-C, or runs out of time, may have been sent and applied all the same; nothing
    is ever applied twice.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied).
    """

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision

    def get(self, **options: Unpack[ReadOptions]) -> int:
        """Return the value."""
        return self._run(lambda: self._async.get(**options))

    def add(self, n: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Add `n`, which may be negative, and return the new value.

        Raises OutOfBounds (not applied) where that would leave the bounds.
        """
        return self._run(lambda: self._async.add(n, **options))

    def get_and_add(self, n: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Do as `add` does, and return the value before."""
        return self._run(lambda: self._async.get_and_add(n, **options))

    def set(self, value: int, **options: Unpack[WriteOptions]) -> int:
        """Set the value; return the revision. Raises OutOfBounds (not applied)."""
        return self._run(lambda: self._async.set(value, **options))

    def compare_and_set(self, expected: int, value: int, **options: Unpack[WriteOptions]) -> bool:
        """Set the value if it is `expected`; say whether it was.

        Raises OutOfBounds (not applied).
        """
        return self._run(lambda: self._async.compare_and_set(expected, value, **options))

    def wait_for(
        self,
        *,
        at_least: int | None = None,
        at_most: int | None = None,
        timeout: Duration | None = None,
    ) -> Reading:
        """Wait for a value in this range; return it, and the revision at which it was reached.

        Interrupted by Ctrl-C, or out of time, it withdraws; then OperationTimeout is raised. It
        goes on through the loss of a session: then a value that came and went between may be
        missed. Raises OutOfBounds where the counter can never have such a value.
        """
        return self._run(
            lambda: self._async.wait_for(at_least=at_least, at_most=at_most, timeout=timeout)
        )

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[CounterChange]:
        """Return a watch of the value, to be entered with `with`.

        It yields Counted and, where changes were missed, Resync with the value as its snapshot.
        With `initial`, a Resync comes first. A reader that is more than `buffer` changes behind
        gets a Resync in their place. Once the counter is deleted it raises ResourceDeleted.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    def describe(self, **options: Unpack[ReadOptions]) -> CounterDescription:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))


@instead({"with": "latch.wait()", "async with": "latch.wait()"})
class Latch(Proxy[_latch.Latch]):
    """A number that is counted down, and waited for to be 0.

    Making one does no I/O, and one object serves any number of threads. Who counts need not know
    the `count`: it is said by the first operation of a latch that was given one, also if that comes
    last. With a count of 1 it is a gate: `count_down()` opens it, and `reset(1)` closes it again.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied); and
    ConditionFailed (not applied) where the latch was given another count before.
    """

    def count_down(
        self, n: int = 1, *, key: str = "", **options: Unpack[WriteOptions]
    ) -> int | None:
        """Count down by `n`, not below 0; return the rest. At 0, all who wait go on.

        `key`: what is counted, which is 1, and once however often it is said: so that work that is
        done again counts once.
        """
        return self._run(lambda: self._async.count_down(n, key=key, **options))

    def reset(self, count: int, **options: Unpack[WriteOptions]) -> None:
        """Count anew, down from this, for everybody."""
        self._run(lambda: self._async.reset(count, **options))

    def wait(self, *, timeout: Duration | None = None) -> None:
        """Wait until the count is 0, at most for `timeout`; then OperationTimeout is raised.

        It goes on through the loss of a session: then a 0 that came and went between may be missed.
        """
        self._run(lambda: self._async.wait(timeout=timeout))

    def count(self, **options: Unpack[ReadOptions]) -> int | None:
        """Return the rest; None if this latch has no `count`, and nobody has said one yet."""
        return self._run(lambda: self._async.count(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> LatchDescription:
        """Return the count, and who waits."""
        return self._run(lambda: self._async.describe(**options))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[LatchChange]:
        """Return a watch of the count, to be entered with `with`.

        It yields CountedDown and, where changes were missed, Resync with a description as its
        snapshot. With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))


@instead(
    {
        "with": "barrier.wait()",
        "async with": "barrier.wait()",
        "n_waiting": "barrier.describe().waiting",
        "broken": "barrier.describe().is_broken",
    }
)
class Barrier(Proxy[_barrier.Barrier]):
    """So many parties wait for each other, in all processes that use its name.

    Making one does no I/O, and one object serves any number of threads, each a party of its own.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not counted any more) or OutcomeUnknown.
    """

    def wait(self, *, timeout: Duration | None = None) -> int:
        """Wait until all parties do; return the place in which this one came, from 0 on.

        So one of them, and only one, may do what is to be done once per round. Interrupted by
        Ctrl-C, or out of time (OperationTimeout), it is not counted any more. Raises BarrierBroken
        where it is broken, or becomes so.
        """
        return self._run(lambda: self._async.wait(timeout=timeout))

    def abort(self, **options: Unpack[WriteOptions]) -> None:
        """Break it: who waits, and who comes later, gets BarrierBroken, until `reset`."""
        self._run(lambda: self._async.abort(**options))

    def reset(self, **options: Unpack[WriteOptions]) -> None:
        """Begin anew. Who waits gets BarrierBroken."""
        self._run(lambda: self._async.reset(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> BarrierDescription:
        """Return how many wait for how many, and who."""
        return self._run(lambda: self._async.describe(**options))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[BarrierChange]:
        """Return a watch of how many wait, to be entered with `with`.

        It yields Gathered and, where changes were missed, Resync with a description as its
        snapshot. With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))


@instead({"await": "barrier.enter()", "async with": "with barrier:"})
class DoubleBarrier(Proxy[_double_barrier.DoubleBarrier]):
    """So many parties begin together, and end together: `with barrier:`.

    Making one does no I/O, and one object serves any number of threads, each a party of its own.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not inside any more) or OutcomeUnknown.
    """

    def enter(self, *, timeout: Duration | None = None) -> None:
        """Wait until all parties want to enter; then all do.

        Interrupted by Ctrl-C, or out of time (OperationTimeout), it is not counted any more. Who
        comes while others are inside waits for the next round.
        """
        self._run(lambda: self._async.enter(timeout=timeout))

    def leave(self, *, timeout: Duration | None = None) -> None:
        """Leave, and wait until all have: a cancellation or a timeout ends this wait alone, and
        another `leave` goes on waiting.

        Raises NotHeld where no party of this client is inside.
        """
        self._run(lambda: self._async.leave(timeout=timeout))

    def describe(self, **options: Unpack[ReadOptions]) -> DoubleBarrierDescription:
        """Return how many wait for how many, and how many are inside."""
        return self._run(lambda: self._async.describe(**options))

    def watch(
        self, *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[DoubleBarrierChange]:
        """Return a watch of how many wait and are inside, to be entered with `with`.

        It yields Moved and, where changes were missed, Resync with a description as its snapshot.
        With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    def __enter__(self) -> Self:
        self._run(self._async.__aenter__)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._run(lambda: self._async.__aexit__(kind, error, trace), is_interruptible=False)


@instead({"with": "counts.add(key)", "await": "counts.add(key)", "+=": "counts.add(key)"})
class CounterMap(Map[int]):
    """A map from str to int, in which any number of clients count."""

    @property
    def _async(self) -> _counter_map.CounterMap:
        return cast("_counter_map.CounterMap", super()._async)

    def add(self, key: str, n: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Add `n`, which may be negative, to a key, or to 0; return the new value.

        Watches hear Changed. The time to live stays as it is.
        """
        return self._run(lambda: self._async.add(key, n, **options))


@instead(
    {
        "with": "with group.join(value) as me:",
        "async with": "with group.join(value) as me:",
        "await": "group.members()",
        "for": "for name, value in group.members().items():",
    }
)
class Group(Proxy[_group.Group[V]], Generic[V]):
    """Members with names and values, in all processes that use the group's name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def join(self, value: V, *, name: str = "", timeout: Duration | None = 0) -> Membership[V]:
        """Be a member around a body: `with group.join({"cores": 8}) as me`.

        Without a name it gets one: `me.name`. Where there is a member of that name, entering waits
        for at most `timeout` until it has left, or its session has ended, as that of a process that
        has died does within seconds; then it raises ConditionFailed (not applied).
        """
        return Membership(
            self._cluster, lambda: self._async.join(value, name=name, timeout=timeout)
        )

    def members(self, **options: Unpack[ReadOptions]) -> dict[str, V]:
        """Return who is there: names with what they say of themselves, at one revision."""
        return self._run(lambda: self._async.members(**options))

    def assign(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> dict[str, list[str]]:
        """Share out keys (partitions, shards) among the members; return those of each member.

        All who ask while the same members are there get the same, and no member gets two more than
        another. When one comes or goes, its share moves, and some more for that balance.
        """
        return self._run(lambda: self._async.assign(keys, **options))

    def send(
        self, value: Any, to: str = "", *, sender: str = "", **options: Unpack[WriteOptions]
    ) -> int:
        """Send a message to a member, or to all; return how many there were.

        It reaches who listens to `messages` at that moment, and is kept for nobody.
        """
        return self._run(lambda: self._async.send(value, to, sender=sender, **options))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[MapChange[V]]:
        """Return a watch of who comes and goes, to be entered with `with`.

        It yields Changed, whose `old` is None for a new member, and Deleted: their `key` is the
        member's name. Where some were missed, it yields Resync with all there are. With `initial`,
        a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision


@instead({"with": "ids.next()", "await": "ids.next()", "for": "ids.next()"})
class IdGenerator(Proxy[_id_generator.IdGenerator]):
    """Numbers, each given out once, to one task in one process. They skip ahead after a restore.

    Making one does no I/O. With a block of 100, say, only every hundredth id asks the cluster; what
    is left of a block when the process ends is lost. Ids of one object rise: keep it.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError, and, when the
    session is lost, SessionExpired or OutcomeUnknown (some ids may be lost).
    """

    def next(self, **options: Unpack[WriteOptions]) -> int:
        """Return an id."""
        return self._run(lambda: self._async.next(**options))

    def block(self, size: int, **options: Unpack[WriteOptions]) -> range:
        """Return so many ids at once, which follow one another."""
        return self._run(lambda: self._async.block(size, **options))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know: the `value` is the last id that was given out."""
        return self._run(lambda: self._async.describe(**options))


@instead(
    {
        "x[key]": "items.get(position)",
        "x[key] =": "items.set(position, value)",
        "del x[key]": "items.pop(position)",
        "in": "items.index(value)",
        "for": "for item in items.all():",
        "async for": "with items.watch() as changes:",
        "len": "items.size()",
    }
)
class List(Proxy[_list.List[V]], Generic[V]):
    """A list, in all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def append(self, value: V, **options: Unpack[WriteOptions]) -> int:
        """Add a value at the end; return the length."""
        return self._run(lambda: self._async.append(value, **options))

    def extend(self, values: Iterable[V], **options: Unpack[WriteOptions]) -> int:
        """Add values at the end, all or none; return the length."""
        return self._run(lambda: self._async.extend(values, **options))

    def insert(self, at: int, value: V, **options: Unpack[WriteOptions]) -> int:
        """Insert a value before a position; return the length."""
        return self._run(lambda: self._async.insert(at, value, **options))

    def set(self, at: int, value: V, **options: Unpack[WriteOptions]) -> None:
        """Set the value at a position. Raises OutOfBounds (not applied)."""
        self._run(lambda: self._async.set(at, value, **options))

    def pop(self, at: int = -1, **options: Unpack[WriteOptions]) -> V:
        """Remove the value at a position, the last by default; return it. Raises OutOfBounds."""
        return self._run(lambda: self._async.pop(at, **options))

    def remove(self, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Remove the value that `index` finds; say whether there was one.

        In a transaction only one that is stored as the same bytes is found.
        """
        return self._run(lambda: self._async.remove(value, **options))

    def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove all values."""
        self._run(lambda: self._async.clear(**options))

    def get(self, at: int, **options: Unpack[ReadOptions]) -> V | None:
        """Return the value at a position; None where there is none."""
        return self._run(lambda: self._async.get(at, **options))

    def all(self, **options: Unpack[ReadOptions]) -> list[V]:
        """Return all values, at one revision."""
        return self._run(lambda: self._async.all(**options))

    def index(self, value: V, **options: Unpack[ReadOptions]) -> int | None:
        """Return the first position of a value, or None where it is not there.

        A dict or a class may be stored in another form: with its keys in another order, or by
        another version. Where the same form is not there, all values are read to look for those.
        """
        return self._run(lambda: self._async.index(value, **options))

    def describe(self, **options: Unpack[ReadOptions]) -> ListDescription:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of values."""
        return self._run(lambda: self._async.size(**options))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[ListChange[V]]:
        """Return a watch of the list, to be entered with `with`.

        It yields Inserted, Replaced, Removed and, after `clear` and where changes were missed,
        Resync with all values. With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))


@instead(
    {
        "x[key]": "m.get(key)",
        "x[key] =": "m.put(key, value)",
        "in": "m.contains(key, value)",
        "len": "m.size()",
        "add": "m.put(key, value)",
        "set": "m.put(key, value)",
    }
)
class MultiMap(Proxy[_multi_map.MultiMap[V]], Generic[V]):
    """A map from str to any number of V.

    Making one does no I/O. The values of a key come in an order that is the same for all, and means
    nothing. A value is found by a digest of its fields that are not at their default: a class may
    gain fields with a constant or empty default. After any other change older values are not found.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown.
    """

    def put(
        self,
        key: str,
        value: V,
        *,
        ttl: Duration | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Add a value to a key, for `ttl` or for ever; say whether it is new.

        With `owned`, it is removed when this client's session ends.
        """
        return self._run(lambda: self._async.put(key, value, ttl=ttl, owned=owned, **options))

    def remove(self, key: str, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Remove a value from a key; say whether it was there."""
        return self._run(lambda: self._async.remove(key, value, **options))

    def delete(self, key: str, **options: Unpack[WriteOptions]) -> int:
        """Remove all values of a key; return how many.

        More than 1000 go in several entries: see `Map.delete_prefix`.
        """
        return self._run(lambda: self._async.delete(key, **options))

    def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove everything."""
        self._run(lambda: self._async.clear(**options))

    def get(self, key: str, **options: Unpack[ReadOptions]) -> list[V]:
        """Return the values of a key."""
        return self._run(lambda: self._async.get(key, **options))

    def contains(self, key: str, value: V, **options: Unpack[ReadOptions]) -> bool:
        """Say whether a key has a value."""
        return self._run(lambda: self._async.contains(key, value, **options))

    def keys(self, *, prefix: str = "", **options: Unpack[ReadOptions]) -> list[str]:
        """Return the keys with `prefix` that have a value, in order."""
        return self._run(lambda: self._async.keys(prefix=prefix, **options))

    def items(self, *, prefix: str = "", **options: Unpack[ReadOptions]) -> dict[str, list[V]]:
        """Return the keys with `prefix`, each with its values, at one revision."""
        return self._run(lambda: self._async.items(prefix=prefix, **options))

    def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of values of all keys."""
        return self._run(lambda: self._async.size(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def watch(
        self, *, key: str | None = None, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[V]]:
        """Return a watch of all keys, or of one, to be entered with `with`.

        It yields Changed for a value that was added, and Deleted: their `key` is the key, "\0" and
        a digest of the value. Where some were missed, it yields Resync, with a dict by such keys.
        """
        return Watch(
            self._cluster, lambda: self._async.watch(key=key, initial=initial, buffer=buffer)
        )

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision


@instead(
    {
        "with": "with queue.take() as task:",
        "async with": "with queue.take() as task:",
        "await": "queue.get()",
        "for": "with queue.take() as task:",
        "async for": "with queue.take() as task:",
        "put_nowait": "queue.put(value)",
        "get_nowait": "queue.get(timeout=0)",
        "qsize": "queue.size()",
        "task_done": "with queue.take() as task:",
    }
)
class Queue(Proxy[_queue.Queue[V]], Generic[V]):
    """A queue that any number of producers and workers share, in all processes.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def put(
        self,
        value: V,
        *,
        priority: int = 0,
        delay: Duration | None = None,
        key: str = "",
        **options: Unpack[WriteOptions],
    ) -> int:
        """Put an item; return its id. Those of higher `priority` come first.

        `delay`: it is not delivered before. `key`: not before older ones with the same are done.
        Raises LimitExceeded (not applied) where the queue is full.
        """
        return self._run(
            lambda: self._async.put(value, priority=priority, delay=delay, key=key, **options)
        )

    def take(self, *, timeout: Duration | None = None) -> Guarded[Task[V]]:
        """Work on the next item around a body: `with queue.take() as task`.

        Entering waits for one, at most for `timeout`; then TaskTimeout is raised. A body that ends
        by itself acknowledges the item; one that raises lets it fail, and it comes again later.
        When the session is lost the body is told (see `held.lost`), before another worker can have
        the item, and TaskLost raised.
        """
        return Guarded(
            self._cluster, Task, lambda: self._async.take(timeout=timeout), f"{self!r}.take()"
        )

    def run(self, function: Callable[[Task[V]], object], *, ends_on_error: bool = False) -> None:
        """Work for ever: call `function(task)` for one item after the other.

        What it raises lets the item fail, as under `take`, and is logged, or, with `ends_on_error`,
        ends the work. A lost session, an outage and a full disk only interrupt it.
        """
        job = call_under(self._cluster, function, Task)
        self._run(lambda: self._async.run(job, ends_on_error=ends_on_error))

    def obtain(self, *, timeout: Duration | None = None) -> Task[V]:
        """Take the next item without a body: `release()`, when done, or `fail()` is up to you.

        Prefer `take`: one that is forgotten is worked on until the session ends.
        """
        return obtain(self._cluster, Task, lambda: self._async.obtain(timeout=timeout))

    def get(self, *, timeout: Duration | None = None) -> V:
        """Take the next item, acknowledge it, and return its value.

        Cancelling a task takes nothing. But if the process dies, or Ctrl-C strikes, before the
        value is used, the item is gone: `take` is safer. The acknowledgement is not waited for; if
        the session ends before that arrives, the item comes again. With a `timeout` of 0,
        WouldBlock is raised where there is none.
        """
        return self._run(lambda: self._async.get(timeout=timeout))

    def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return how many items wait for a worker."""
        return self._run(lambda: self._async.size(**options))

    def next(self, count: int = 1, **options: Unpack[ReadOptions]) -> list[QueueItem[V]]:
        """Return the first of those that can be delivered now, in order; they stay there. Of large
        ones it may be fewer, but one at least. `count` may be 1000.
        """
        return self._run(lambda: self._async.next(count, **options))

    def dead(self, **options: Unpack[ReadOptions]) -> list[QueueItem[V]]:
        """Return the items that have failed for good."""
        return self._run(lambda: self._async.dead(**options))

    def retry(self, item: QueueItem[V] | int, **options: Unpack[WriteOptions]) -> bool:
        """Put a dead item at the end of the queue, as if it were new; say whether it was there."""
        return self._run(lambda: self._async.retry(item, **options))

    def discard(
        self,
        item: QueueItem[V] | int | None = None,
        *,
        if_dead: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Forget an item that nobody works on, or all dead ones; return how many.

        With `if_dead`, an item stays if somebody has retried it since `dead()` listed it.
        """
        return self._run(lambda: self._async.discard(item, if_dead=if_dead, **options))

    def limit(
        self,
        *,
        size: int | None = None,
        attempts: int | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Change how many items there may be, and how often each is tried, for everybody."""
        self._run(lambda: self._async.limit(size=size, attempts=attempts, timeout=timeout))

    def describe(self, **options: Unpack[ReadOptions]) -> QueueDescription:
        """Return how many items there are of each kind, and who works on which."""
        return self._run(lambda: self._async.describe(**options))


@instead(
    {
        "with": "limiter.acquire()",
        "async with": "limiter.acquire()",
        "await": "limiter.acquire()",
        "try_acquire": "limiter.acquire_nowait()",
    }
)
class RateLimiter(Proxy[_rate_limiter.RateLimiter]):
    """Permits that come at a rate, for all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def acquire(self, count: int = 1, *, timeout: Duration | None = None) -> None:
        """Wait until so many may pass, at most for `timeout`.

        The place in the line is taken at once. Raises OperationTimeout (nothing was used) where it
        would take longer, and LimitExceeded for more than the burst. Interrupted by Ctrl-C, it
        gives back what it has not used, if nobody has come behind it.
        """
        self._run(lambda: self._async.acquire(count, timeout=timeout))

    def acquire_nowait(self, count: int = 1) -> None:
        """Pass if so many may do so now.

        Raises WouldBlock (nothing was used) where not, whose `retry_after` says in how many seconds
        they could; and Unavailable where no server has said so, after `connect_timeout_s`.
        """
        self._run(lambda: self._async.acquire_nowait(count))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return how many may pass now."""
        return self._run(lambda: self._async.describe(**options))


@instead(
    {"with": "schedule.run(job)", "async with": "schedule.run(job)", "await": "schedule.run(job)"}
)
class Schedule(Proxy[_schedule.Schedule]):
    """A job for one of the processes that `run` it, at times that each of them knows.

    Making one does no I/O.
    """

    @property
    def next_due(self) -> float:
        """When it is due next, by this process's clock: in seconds of UTC since 1970."""
        return self._async.next_due

    def run(
        self,
        function: Callable[[Firing], object],
        *,
        catch_up: bool = False,
        overlap: bool = False,
        ends_on_error: bool = False,
    ) -> None:
        """Call `function(firing)` for each occurrence that this process is the first to fire.

        Run it in all processes that may do the job. It goes on for ever: what the function raises
        is logged, or, with `ends_on_error`, ends it. `catch_up`: if occurrences passed while nobody
        ran it, the last of them fires now. While the job before still runs an occurrence is passed
        over; with `overlap`, the last one is run behind it.
        """
        job = call_under(self._cluster, function, Firing)
        how = {"catch_up": catch_up, "overlap": overlap, "ends_on_error": ends_on_error}
        self._run(lambda: self._async.run(job, **how))

    def describe(self, **options: Unpack[ReadOptions]) -> ScheduleDescription:
        """Return which occurrence fired last, and who works for it."""
        return self._run(lambda: self._async.describe(**options))

    def forget(self, **options: Unpack[WriteOptions]) -> None:
        """Forget which occurrence fired last: for the case that a clock was far ahead."""
        self._run(lambda: self._async.forget(**options))

    def release(self, grant: Grant | None = None) -> None:
        """Give a grant back, as `grant.release()` does; None: what this thread has acquired.

        Raises NotHeld where this thread has none, as it was lost or released before.
        """
        self._run(lambda: self._async.release(counterpart_of(grant)), is_interruptible=False)

    def extend(
        self, grant: Grant | None, ttl: Duration, *, timeout: Duration | None = None
    ) -> None:
        """Let a grant last for `ttl` from now on; None: what this thread has acquired.

        Then its body is told (see `held.lost`), and others get it when that has ended. Raises
        NotHeld (not applied) where it is not held any more.
        """
        self._run(lambda: self._async.extend(counterpart_of(grant), ttl, timeout=timeout))


@instead(
    {
        "with": 'with registry.register("api", "10.0.0.1:80"):',
        "async with": 'with registry.register("api", "10.0.0.1:80"):',
        "await": 'registry.instances("api")',
        "discover": 'registry.instances("api")',
    }
)
class Registry(Proxy[_registry.Registry]):
    """Services and their instances, in all processes that use the registry's name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def register(
        self, service: str, address: str, metadata: dict[str, Any] | None = None
    ) -> Registration:
        """Be an instance of a service around a body: `with registry.register(...) as me`."""
        return Registration(self._cluster, lambda: self._async.register(service, address, metadata))

    def instances(
        self, service: str, *, unhealthy: bool = False, **options: Unpack[ReadOptions]
    ) -> list[Instance]:
        """Return the instances of a service, in a fixed order; also those that are `unhealthy`."""
        return self._run(lambda: self._async.instances(service, unhealthy=unhealthy, **options))

    def pick(self, service: str, **options: Unpack[ReadOptions]) -> Instance | None:
        """Return a healthy instance, or None. This object takes those of each service in turn.

        It begins at random, so that new objects and processes do not all go to the same one.
        """
        return self._run(lambda: self._async.pick(service, **options))

    def services(self, **options: Unpack[ReadOptions]) -> list[str]:
        """Return the names of all services that have an instance, in order."""
        return self._run(lambda: self._async.services(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def watch(
        self, service: str = "", *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[Instance]]:
        """Return a watch of a service's instances, or of all, to be entered with `with`.

        It yields Changed and Deleted, whose `key` is "SERVICE/NUMBER", and, where some were missed,
        Resync with all there are. With `initial`, a Resync comes first.
        """
        return Watch(
            self._cluster, lambda: self._async.watch(service, initial=initial, buffer=buffer)
        )

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision


@instead(
    {
        "in": "s.contains(element)",
        "for": "for element in s.elements():",
        "async for": "with s.watch() as changes:",
        "len": "s.size()",
        "remove": "s.discard(element)",
        "update": "s.add_many(elements)",
    }
)
class Set(Proxy[_set.Set]):
    """A set of texts, in all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def add(
        self,
        element: str,
        *,
        ttl: Duration | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Add an element, for `ttl` or for ever; say whether it is new.

        With `owned`, it is removed when this client's session ends.
        """
        return self._run(lambda: self._async.add(element, ttl=ttl, owned=owned, **options))

    def add_many(self, elements: Iterable[str], **options: Unpack[WriteOptions]) -> None:
        """Add all of these in one entry, all or none.

        One that is there keeps its time to live; watches hear Changed for it, too. Raises
        BadCommand (not applied) where a session owns one of them: use `add` for those.
        """
        self._run(lambda: self._async.add_many(elements, **options))

    def discard(self, element: str, **options: Unpack[WriteOptions]) -> bool:
        """Remove an element; say whether it was there."""
        return self._run(lambda: self._async.discard(element, **options))

    def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove all elements."""
        self._run(lambda: self._async.clear(**options))

    def contains(self, element: str, **options: Unpack[ReadOptions]) -> bool:
        """Say whether an element is there."""
        return self._run(lambda: self._async.contains(element, **options))

    def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of elements."""
        return self._run(lambda: self._async.size(**options))

    def elements(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[str]:
        """Return the elements with `prefix`, from `start` on and below `stop`, in order."""
        return self._run(
            lambda: self._async.elements(
                prefix=prefix, start=start, stop=stop, limit=limit, **options
            )
        )

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def watch(
        self, *, prefix: str | None = None, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[bytes]]:
        """Return a watch of the elements, or of those with a prefix, for `with`.

        It yields Changed for one that was added, and Deleted: the element is their `key`. Where
        some were missed, it yields Resync, whose snapshot has the elements as keys. With `initial`,
        a Resync comes first.
        """
        return Watch(
            self._cluster, lambda: self._async.watch(prefix=prefix, initial=initial, buffer=buffer)
        )

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision


@instead({"with": "m.get(key)", "await": "m.get(key)", "min": "m.first()"})
class SortedMap(Map[V], Generic[V]):
    """A map from str to V that is asked for by the order of its keys.

    `keys`, `values`, `items` and `snapshot` take `start=`, `stop=` and `prefix=`, as a map's do.
    """

    @property
    def _async(self) -> _sorted_map.SortedMap[V]:
        return cast("_sorted_map.SortedMap[V]", super()._async)

    def first(self, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Return the first key and its value, or None where there is none."""
        return self._run(lambda: self._async.first(**options))

    def last(self, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Return the last key and its value, or None where there is none."""
        return self._run(lambda: self._async.last(**options))

    def floor(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Return the greatest key up to this one, and its value."""
        return self._run(lambda: self._async.floor(key, **options))

    def ceiling(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Return the least key from this one on, and its value."""
        return self._run(lambda: self._async.ceiling(key, **options))

    def lower(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Return the greatest key below this one, and its value."""
        return self._run(lambda: self._async.lower(key, **options))

    def higher(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Return the least key above this one, and its value."""
        return self._run(lambda: self._async.higher(key, **options))

    def pop_first(self, **options: Unpack[WriteOptions]) -> tuple[str, V] | None:
        """Remove the first key, and return it with its value. Watches hear Deleted."""
        return self._run(lambda: self._async.pop_first(**options))

    def pop_last(self, **options: Unpack[WriteOptions]) -> tuple[str, V] | None:
        """Remove the last key, and return it with its value. Watches hear Deleted."""
        return self._run(lambda: self._async.pop_last(**options))


@instead(
    {
        "x[key]": "tree.get(path)",
        "x[key] =": "tree.set(path, value)",
        "in": "tree.contains(path)",
        "for": "for name in tree.children(path):",
        "exists": "tree.contains(path)",
        "get_children": "tree.children(path)",
        "ensure_path": "tree.create(path, value, parents=True)",
    }
)
class Tree(Proxy[_tree.Tree[V]], Generic[V]):
    """Values at paths: "/a", and below it "/a/b".

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def create(
        self,
        path: str,
        value: V,
        *,
        owned: bool = False,
        parents: bool = False,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Make a node; say whether it is new. Watches hear Changed.

        With `owned`, it is removed when this client's session ends. Raises ConditionFailed (not
        applied) where its parent is absent, unless `parents` are to be made as well, with None as
        their value (`value` where the tree's type has no None); and where its parent is owned.

        Each parent is an entry of its own. Those that were made stay if it then fails, and the
        error's `applied` is "maybe", whatever its class.
        """
        return self._run(
            lambda: self._async.create(path, value, owned=owned, parents=parents, **options)
        )

    def set(
        self, path: str, value: V, *, if_version: int | None = None, **options: Unpack[WriteOptions]
    ) -> bool:
        """Change the value of a node; say whether there is one.

        Raises ConditionFailed (not applied) where `if_version` is not its version.
        """
        return self._run(lambda: self._async.set(path, value, if_version=if_version, **options))

    def delete(self, path: str, *, recursive: bool = False, **options: Unpack[WriteOptions]) -> int:
        """Remove a node, with all below it if `recursive`; return how many nodes went.

        Raises ConditionFailed (not applied) where it has children and is not to be `recursive`.
        """
        return self._run(lambda: self._async.delete(path, recursive=recursive, **options))

    def get(self, path: str, **options: Unpack[ReadOptions]) -> V | None:
        """Return the value of a node, or None where there is none. Raises DecodeError."""
        return self._run(lambda: self._async.get(path, **options))

    def entry(self, path: str, **options: Unpack[ReadOptions]) -> Entry[V] | None:
        """Return the value of a node with its version, or None where there is none."""
        return self._run(lambda: self._async.entry(path, **options))

    def contains(self, path: str, **options: Unpack[ReadOptions]) -> bool:
        """Say whether there is a node."""
        return self._run(lambda: self._async.contains(path, **options))

    def children(self, path: str = "", **options: Unpack[ReadOptions]) -> list[str]:
        """Return the names of a node's children at one revision, in order; the root's for "".

        Raises Overloaded where they are many pages that change too fast.
        """
        return self._run(lambda: self._async.children(path, **options))

    def items(self, path: str = "", **options: Unpack[ReadOptions]) -> list[tuple[str, V]]:
        """Return all nodes below a path, with their values, at one revision."""
        return self._run(lambda: self._async.items(path, **options))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def watch(
        self, path: str = "", *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[V]]:
        """Return a watch of all nodes below a path, however deep, to be entered with `with`.

        It yields Changed and Deleted, whose `key` is the path, and, where changes were missed,
        Resync with all there is now. With `initial`, a Resync comes first.
        """
        return Watch(self._cluster, lambda: self._async.watch(path, initial=initial, buffer=buffer))

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision


@instead(
    {
        "with": "value.get()",
        "await": "value.get()",
        "value": "value.get()",
        "compare_and_set": "value.replace(new, if_value=old)",
    }
)
class Value(Proxy[_value.Value[V]], Generic[V]):
    """One value, in all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def get(self, **options: Unpack[ReadOptions]) -> V | None:
        """Return the value, or None where there is none. Raises DecodeError."""
        return self._run(lambda: self._async.get(**options))

    def entry(self, **options: Unpack[ReadOptions]) -> Entry[V] | None:
        """Return the value with its version and time to live, or None where there is none."""
        return self._run(lambda: self._async.entry(**options))

    def set(
        self,
        value: V,
        *,
        ttl: Duration | None = None,
        if_version: int | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set it, for `ttl` or for ever; return the revision, which is its version now.

        With `owned`, it is deleted when this client's session ends. Raises ConditionFailed (not
        applied) where `if_version` is not its version, 0 being that of none.
        """
        return self._run(
            lambda: self._async.set(value, ttl=ttl, if_version=if_version, owned=owned, **options)
        )

    def get_and_set(
        self, value: V, *, ttl: Duration | None = None, **options: Unpack[WriteOptions]
    ) -> V | None:
        """Set it, and return what it was before, or None."""
        return self._run(lambda: self._async.get_and_set(value, ttl=ttl, **options))

    def create(self, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Set it if there is none; say whether that was so."""
        return self._run(lambda: self._async.create(value, **options))

    def replace(self, value: V, *, if_value: V, **options: Unpack[WriteOptions]) -> bool:
        """Set it if it is `if_value` now: compare and set. Say whether it was.

        What is equal: see `Map.replace`.
        """
        return self._run(lambda: self._async.replace(value, if_value=if_value, **options))

    def modify(
        self,
        function: Callable[[V | None], V | Deletion],
        *,
        attempts: int = MODIFY_ATTEMPTS,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> V | None:
        """Set it to `function(what it is)`; return the result. See `Map.modify`."""
        return self._run(
            lambda: self._async.modify(function, attempts=attempts, fence=fence, timeout=timeout)
        )

    def delete(self, **options: Unpack[WriteOptions]) -> bool:
        """Delete it; say whether there was one."""
        return self._run(lambda: self._async.delete(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return self._run(lambda: self._async.describe(**options))

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[MapChange[V]]:
        """Return a watch of the value, to be entered with `with`.

        It yields Changed and Deleted, whose key is "", and, where changes were missed, Resync: its
        snapshot is a dict with the value under "", or an empty one. With `initial`, a Resync comes
        first.
        """
        return Watch(self._cluster, lambda: self._async.watch(initial=initial, buffer=buffer))

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._async.revision


@instead(
    {
        "async for": "with topic.subscribe() as messages:",
        "async with": "with topic.subscribe() as messages:",
        "for": "with topic.subscribe() as messages:",
        "send": "topic.publish(message)",
        "put": "topic.publish(message)",
        "listen": "with topic.subscribe() as messages:",
        "get": "with topic.subscribe() as messages:",
        "receive": "with topic.subscribe() as messages:",
        "consume": "with topic.cursor(name) as messages:",
    }
)
class Topic(Proxy[_topic.Topic[V]], Generic[V]):
    """A topic with messages of type V.

    Making one does no I/O. An operation that is interrupted by Ctrl-C, or runs out of time, may
    have been sent and applied all the same; nothing is ever applied twice.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied).
    """

    @property
    def revision(self) -> int:
        """The greatest revision that was published through this object."""
        return self._async.revision

    def publish(self, message: V, **options: Unpack[WriteOptions]) -> int:
        """Publish a message to all who subscribe; return its revision."""
        return self._run(lambda: self._async.publish(message, **options))

    def subscribe(self, *, since: int | None = None, buffer: int = BUFFER_MESSAGES) -> Messages[V]:
        """Return a live reader, to be entered: `with topic.subscribe() as messages`.

        It yields each Message that is published from then on; with `since`, those above that
        revision first, 0 being all that are retained. Resync, with a Gap as its snapshot, says
        which ones are gone. A reader more than `buffer` behind goes on with the retained messages.
        """
        return Messages(self._cluster, lambda: self._async.subscribe(since=since, buffer=buffer))

    def cursor(
        self,
        name: str,
        *,
        since: int | None = None,
        auto_ack: bool = True,
        buffer: int = BUFFER_MESSAGES,
    ) -> Consumer[V]:
        """Return a durable reader: `with topic.cursor("billing") as messages`.

        Entering waits until this is the cursor's one consumer, and makes the cursor if it is new:
        from now on, or above the revision `since` (0: all that is retained). With `auto_ack`,
        asking for the next message acknowledges those before; else call `message.ack()`.
        """
        return Consumer(
            self._cluster,
            lambda: self._async.cursor(name, since=since, auto_ack=auto_ack, buffer=buffer),
        )

    def delete_cursor(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Forget a cursor; False where there is none. Its consumer gets ResourceDeleted.

        What only this cursor held beyond the topic's count goes at once.
        """
        return self._run(lambda: self._async.delete_cursor(name, timeout=timeout))

    def subscribers(self, **options: Unpack[ReadOptions]) -> tuple[tuple[int, str], ...]:
        """Return the sessions that subscribe: id, and name of the client."""
        return self._run(lambda: self._async.subscribers(**options))

    def describe(self, **options: Unpack[ReadOptions]) -> TopicDescription:
        """Return what is retained, who subscribes, and how far the cursors are."""
        return self._run(lambda: self._async.describe(**options))


@instead(
    {
        "await": "with folkmoot.sync.open() as cluster:",
        "connect": "cluster.start()",
        "lock(timeout=)": "cluster.lock(name)`, or to wait for 5 s at most `.hold(timeout=5)",
        "async with": "with folkmoot.sync.open() as cluster:",
    }
)
class Cluster(ClusterBase):
    """A cluster, entered with `with`; the primitives in it by name, which no two types share.

    Make one with `folkmoot.sync.open`. Entering does not wait for the network (`wait_ready` does);
    leaving closes the session, so that locks are released and candidates leave at once.
    """

    @overload
    def map(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Map[Any]: ...

    @overload
    def map(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Map[V]: ...

    def map(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Map[Any]:
        """Return the map of that name; values of `type`, written by `codec`."""
        return Map(self, lambda cluster: cluster.map(name, type, codec=codec))

    def lock(self, name: str, *, lock_delay: Duration | None = None) -> Lock:
        """Return the lock of that name.

        `lock_delay`: how long it stays free after a holder was lost, rather than released it.
        """
        return Lock(self, lambda cluster: cluster.lock(name, lock_delay=lock_delay))

    def read_write_lock(self, name: str) -> ReadWriteLock:
        """Return the lock of that name, which many may hold to read, or one to write."""
        return ReadWriteLock(self, lambda cluster: cluster.read_write_lock(name))

    def semaphore(self, name: str, *, permits: int | None = None) -> Semaphore:
        """Return the semaphore of that name, which has so many permits when it is made, or 1."""
        return Semaphore(self, lambda cluster: cluster.semaphore(name, permits=permits))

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
        return Election(self, lambda cluster: cluster.election(name, type, codec=codec))

    def counter(self, name: str, *, bounds: tuple[int | None, int | None] | None = None) -> Counter:
        """Return the counter of that name, which stays within `bounds`."""
        return Counter(self, lambda cluster: cluster.counter(name, bounds=bounds))

    def latch(self, name: str, *, count: int | None = None) -> Latch:
        """Return the latch of that name, which counts down from `count`, and opens at 0.

        None: somebody else says how much there is.
        """
        return Latch(self, lambda cluster: cluster.latch(name, count=count))

    def barrier(self, name: str, *, parties: int) -> Barrier:
        """Return the barrier of that name, at which so many wait for each other."""
        return Barrier(self, lambda cluster: cluster.barrier(name, parties=parties))

    def double_barrier(self, name: str, *, parties: int) -> DoubleBarrier:
        """Return the double barrier of that name: so many begin together, and end together."""
        return DoubleBarrier(self, lambda cluster: cluster.double_barrier(name, parties=parties))

    @overload
    def value(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Value[Any]: ...

    @overload
    def value(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Value[V]: ...

    def value(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Value[Any]:
        """Return the value of that name, of `type`, written by `codec`."""
        return Value(self, lambda cluster: cluster.value(name, type, codec=codec))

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
        return SortedMap(self, lambda cluster: cluster.sorted_map(name, type, codec=codec))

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
        return MultiMap(self, lambda cluster: cluster.multi_map(name, type, codec=codec))

    @overload
    def list(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> List[Any]: ...

    @overload
    def list(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> List[V]: ...

    def list(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> List[Any]:
        """Return the list of that name; values of `type`, written by `codec`."""
        return List(self, lambda cluster: cluster.list(name, type, codec=codec))

    @overload
    def tree(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Tree[Any]: ...

    @overload
    def tree(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Tree[V]: ...

    def tree(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Tree[Any]:
        """Return the tree of that name: values of `type` at paths like "/a/b"."""
        return Tree(self, lambda cluster: cluster.tree(name, type, codec=codec))

    @overload
    def group(
        self, name: str, type: None = None, *, codec: CodecName | Codec[Any] = "msgpack"
    ) -> Group[Any]: ...

    @overload
    def group(self, name: str, type: type[V], *, codec: CodecName = "msgpack") -> Group[V]: ...

    def group(self, name: str, type: Any = None, *, codec: Any = "msgpack") -> Group[Any]:
        """Return the group of that name; what members say of themselves is of `type`."""
        return Group(self, lambda cluster: cluster.group(name, type, codec=codec))

    def set(self, name: str) -> Set:
        """Return the set of texts of that name."""
        return Set(self, lambda cluster: cluster.set(name))

    def counter_map(self, name: str) -> CounterMap:
        """Return the map of that name whose values are counted up and down."""
        return CounterMap(self, lambda cluster: cluster.counter_map(name))

    def registry(self, name: str) -> Registry:
        """Return the registry of that name: services, and where their instances are."""
        return Registry(self, lambda cluster: cluster.registry(name))

    def id_generator(self, name: str, *, block: int = 1) -> IdGenerator:
        """Return the generator of that name. It asks the cluster for a `block` of ids at a time."""
        return IdGenerator(self, lambda cluster: cluster.id_generator(name, block=block))

    def rate_limiter(
        self, name: str, *, rate: int, per: Duration = 1, burst: int | None = None
    ) -> RateLimiter:
        """Return the limiter of that name: `rate` pass per second, or `per` so many seconds.

        `burst`: how many may pass at once after a pause; as many as the rate, if it is not given.
        """
        return RateLimiter(
            self, lambda cluster: cluster.rate_limiter(name, rate=rate, per=per, burst=burst)
        )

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
        return Queue(
            self,
            lambda cluster: cluster.queue(
                name, type, codec=codec, size=size, attempts=attempts, retry_delay=retry_delay
            ),
        )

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
        return Schedule(
            self, lambda cluster: cluster.schedule(name, cron, every=every, timezone=timezone)
        )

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
        return Topic(self, lambda cluster: cluster.topic(name, type, codec=codec, **retention))

    def locks(
        self,
        *names: str,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
    ) -> Locks:
        """Hold several locks around a body, all or none: `with cluster.locks("a", "b")`.

        In whatever order they are named, no two clients wait for each other. Entering waits at most
        for `timeout`; then LockTimeout is raised, and none is held. The body gets the grants by
        name. `ttl`, `label`: as for a single lock.
        """
        how: Any = {"timeout": timeout, "ttl": ttl, "label": label}
        return Locks(self, lambda cluster: cluster.locks(*names, **how))

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """Do operations on any resources, all or none, with nothing in between:

            with cluster.transaction() as t:
                t.do(stock.set, "apples", 3, if_version=7)
                sold = t.do(counter.add, 1)
            print(sold.value)

        They are sent when the body has ended, and not if that raises. Leaving raises what the one
        raises that was refused, and then none was done.
        """
        return Transaction(self, timeout)

    def wait_any(
        self, *what: Proxy[Any] | Callable[..., Any], timeout: Duration | None = None
    ) -> tuple[int, Any]:
        """Wait for the first of several things: return its position, and what it gives.

            position, held = cluster.wait_any(lock_a, lock_b, stop.wait, timeout=5)

        The cluster decides which is first, so no other lock is taken, and no other job delivered.
        If several are free, it is the one that is named first. Locks, semaphores, elections, queues
        and latches stand for their usual wait; else give the method, with `functools.partial` where
        it takes arguments: `partial(counter.wait_for, at_least=3)`. A grant is to be entered, or
        released, as always. Raises OperationTimeout where none has come in time, and LimitExceeded
        where 1,000 calls are waiting already.
        """
        return obtain_any(self, what, timeout)

    @overload
    def exclusive(
        self, name: str, *, timeout: Duration | None = None, skip: Literal[False] = False
    ) -> Callable[[Callable[P, R]], Callable[P, R]]: ...

    @overload
    def exclusive(
        self, name: str, *, timeout: Duration | None = None, skip: Literal[True]
    ) -> Callable[[Callable[P, R]], Callable[P, R | None]]: ...

    def exclusive(
        self, name: str, *, timeout: Duration | None = None, skip: bool = False
    ) -> Callable[[Callable[P, Any]], Callable[P, Any]]:
        """Let a function run once at a time, in all processes: `@cluster.exclusive("nightly")`.

        It runs under the lock of that name, and is told when that is lost (see `docs/threads.md`).
        Other calls wait, at most for `timeout`, or are passed over with `skip`, and return None. So
        the function may run many times, one after the other; docs/recipes.md has jobs that are done
        once.
        """
        return exclusive(self.lock(name), timeout, skip=skip)

    def resource(
        self, machine: type[Machine], name: str, config: Mapping[str, object] | None = None
    ) -> ResourceHandle:
        """Return a resource of a type of your own: issue commands and ask queries by the
        machine's methods, as in `stock.command(Stock.take, 3)`.

        The servers must know the type: `open(machines=...)` or `Node(machines=...)`.
        """
        return ResourceHandle(self, lambda cluster: cluster.resource(machine, name, config))

    def states(self) -> StateChanges:
        """Observe the session, from entering on: `with cluster.states() as changes`."""
        return StateChanges(self, lambda: self.session().cluster.states())

    def stats(self) -> ClientStats:
        """Return this client's figures: what it has issued, what waits, what it holds."""
        cluster = self.session().cluster
        return self.make(cluster.stats)

    def wait_ready(self, timeout: Duration | None = None) -> None:
        """Wait until there is a session. Raises OperationTimeout naming addresses and causes."""
        self.run(lambda: self.session().cluster.wait_ready(timeout))

    def resources(self, *, prefix: str = "", timeout: Duration | None = None) -> Resources:
        """List the resources whose names begin with `prefix`, in order of name.

        Each page is read at its own moment: what is made or deleted meanwhile may be missed.
        """
        return self.run(lambda: self.session().cluster.resources(prefix=prefix, timeout=timeout))

    def delete(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Delete a resource and all that is in it, for all clients; tell whether there was one.

        Who uses it hears of it, and is answered with ResourceDeleted. A lock or an election that is
        held protects nothing from then on: another client may get it before the old holder hears of
        that.
        """
        return self.run(lambda: self.session().cluster.delete(name, timeout=timeout))

    def hand_over(self, *, within: Duration = 30, timeout: Duration | None = 10) -> HandOver:
        """Leave all locks, semaphores and leaderships to the process that takes this one's place:

            with cluster.hand_over() as offer:
                path.write_text(offer)       # for `take_over`

        Entering ends the code that they guard, and waits for that, at most for `timeout`. Leaving
        closes this cluster object; its tasks get LockLost with the cause "handed over", or
        ClosedError. Nobody else is granted anything, until `within` so many seconds nobody has
        taken it over. Where the body raises, all is given back.
        """
        return HandOver(self, within, timeout)

    def take_over(
        self, offer: str, *, within: Duration = 10, timeout: Duration | None = None
    ) -> Names:
        """Take what another process has left by `hand_over`; return the names.

        Ask for them as always, `with cluster.lock(name)`: this client has them at once, under
        new tokens; so has a task that waits for one already. What no task has asked for `within` so
        many seconds is free. Returns nothing where nothing is left: it was taken over before, or
        its time is over.
        """
        return self.run(
            lambda: self.session().cluster.take_over(offer, within=within, timeout=timeout)
        )

    def status(self, *, timeout: Duration | None = None) -> dict[str, Any]:
        """Return the connected server's view of the cluster. Needs no leader."""
        return self.run(lambda: self.session().cluster.status(timeout=timeout))

    def explain(self, name: str, *, timeout: Duration | None = None) -> Explanation:
        """Tell what has happened lately to the resource `name`: who got a lock, and why he lost it.

            print(cluster.explain("invoice/4711"))

        The connected server answers, as far as it remembers; it needs no leader.
        """
        return self.run(lambda: self.session().cluster.explain(name, timeout=timeout))
