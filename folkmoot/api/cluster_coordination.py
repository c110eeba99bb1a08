"""The methods of `Cluster` that span several resources, such as transactions and leases."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import (
    Any,
    Literal,
    ParamSpec,
    TypeVar,
    overload,
)

from folkmoot.api.cluster_primitives import ClusterPrimitives
from folkmoot.api.hand_over import HandOver, take_over
from folkmoot.api.lock_names import lock_chooser, lock_timeout
from folkmoot.api.transaction import Transaction
from folkmoot.api.wait_any import wait_any
from folkmoot.core.errors import (
    LockTimeout,
    UsageError,
)
from folkmoot.core.types import Duration
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.grants.call_origin import acquires
from folkmoot.primitives.grants.lease import (
    Lease,
    LeaseInfo,
    create_lease,
    find_lease,
    list_leases,
    revoke_lease,
)
from folkmoot.primitives.locking.locks import Locks
from folkmoot.primitives.maps.views import CombinedView, ViewPart

P = ParamSpec("P")
R = TypeVar("R")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
D = TypeVar("D")
E = TypeVar("E")
F = TypeVar("F")

Names = list[str]
Leases = list[LeaseInfo]


class ClusterCoordination(ClusterPrimitives):
    """The methods that `Cluster` inherits for work that is not one resource's own."""

    def locks(
        self,
        *names: str,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
        lease: Lease | None = None,
    ) -> Locks:
        """Hold several locks together: `async with cluster.locks("a", "b") as held`.

        The requests are queued atomically, so two such calls cannot deadlock, whatever the order of
        the names.

        The call holds the free locks while it waits for the rest. With `timeout=0` it acquires
        nothing unless all are free.

        If the process has received some of the locks through `take_over()`, `locks` releases them
        first when keeping them would put it ahead of earlier waiters.

        Args:
            *names: The names of the locks.
            timeout: Seconds to wait. `None` means no limit; 0 does not wait for other holders.
            ttl: Seconds after which the block is told to stop, counted from when all are held. The
                locks are released when the block ends, but within ten seconds.
            label: Text shown with this request in `describe()`.
            lease: Acquire for this lease instead of the session.

        Returns:
            An async context manager that yields the grants, keyed by name.

        Raises:
            LockTimeout: On entry, the timeout expired. None of the locks is held.
            LockLost: A lock was lost before the block ended.
            UsageError: No names, or too many, were given.
        """
        return Locks({name: self.lock(name) for name in names}, timeout, ttl, label, lease)

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """Apply writes to several resources atomically.

        ```python
        async with cluster.transaction() as t:
            t.do(stock.set, "apples", 3, if_version=7)
            sold = t.do(counter.add, 1)
        print(sold.value)
        ```

        The operations are sent when the block ends, unless it raises.

        Args:
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            An async context manager that yields the transaction.

        Raises:
            CommandError: On exit, the error of the operation that was rejected. None of the
                operations is applied.
        """
        return Transaction(self._client, timeout)

    @overload
    def cached(
        self, a: ViewPart[A], /, *, timeout: Duration | None = None, follow: bool = False
    ) -> CombinedView[A]: ...
    @overload
    def cached(
        self,
        a: ViewPart[A],
        b: ViewPart[B],
        /,
        *,
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> CombinedView[A, B]: ...
    @overload
    def cached(
        self,
        a: ViewPart[A],
        b: ViewPart[B],
        c: ViewPart[C],
        /,
        *,
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> CombinedView[A, B, C]: ...
    @overload
    def cached(
        self,
        a: ViewPart[A],
        b: ViewPart[B],
        c: ViewPart[C],
        d: ViewPart[D],
        /,
        *,
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> CombinedView[A, B, C, D]: ...
    @overload
    def cached(
        self,
        a: ViewPart[A],
        b: ViewPart[B],
        c: ViewPart[C],
        d: ViewPart[D],
        e: ViewPart[E],
        /,
        *,
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> CombinedView[A, B, C, D, E]: ...
    @overload
    def cached(
        self,
        a: ViewPart[A],
        b: ViewPart[B],
        c: ViewPart[C],
        d: ViewPart[D],
        e: ViewPart[E],
        f: ViewPart[F],
        /,
        *,
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> CombinedView[A, B, C, D, E, F]: ...
    @overload
    def cached(
        self,
        a: ViewPart[Any],
        b: ViewPart[Any],
        c: ViewPart[Any],
        d: ViewPart[Any],
        e: ViewPart[Any],
        f: ViewPart[Any],
        g: ViewPart[Any],
        /,
        *more: ViewPart[Any],
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> CombinedView[*tuple[Any, ...]]: ...
    def cached(
        self, *parts: ViewPart[Any], timeout: Duration | None = None, follow: bool = False
    ) -> CombinedView[*tuple[Any, ...]]:
        """Keep a live local copy of several resources, all at one revision.

        ```python
        async with cluster.cached(desired, status) as live:
            async for desired_now, status_now in live.snapshots():
                print(desired_now.keys() - status_now.keys())
        ```

        A snapshot never shows part of a transaction, even of one that spans the resources.

        Args:
            *parts: Maps, sets, values, registries, groups and elections. To give one its own
                options, pass a view such as `jobs.cached(prefix="eu/")`, which is not loaded.
            timeout: Seconds allowed for the initial load. `None` uses `client.operation_timeout_s`.
            follow: If a resource is deleted, keep the last contents of all until a new one exists.

        Returns:
            A read-only view to use in an `async with` block.
        """
        return CombinedView(self._client, parts, timeout, follow=follow)

    @acquires
    async def wait_any(
        self, *what: Proxy | Callable[..., Awaitable[Any]], timeout: Duration | None = None
    ) -> tuple[int, Any]:
        """Wait for the first of several events.

        ```python
        position, held = await cluster.wait_any(lock_a, lock_b, stop.wait, timeout=5)
        ```

        The cluster selects one winner, so no other lock is acquired and no other item is delivered.
        If several are ready, the earliest argument wins.

        If one of the waits fails, its exception is raised. After an error or cancellation,
        nothing is held, and a delivered job is requeued without using an attempt. In a thread,
        Ctrl-C can lose a job that `queue.get` has just received. `timeout=0` checks without
        waiting.

        Losing the session raises `SessionExpired`. If all the waits outlive sessions, as those for
        latches and counters do, the call continues instead.

        If an overloaded server rejects the withdrawal of the other waits while 1,000 further calls
        of this client complete, one may be granted temporarily. The application never sees that
        grant.

        Args:
            *what: Locks, semaphores, elections, queues, latches or waiting methods. Bind arguments
                with `partial(counter.wait_for, at_least=3)`.
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            The winner's position and its result. You must enter or release a returned grant.

        Raises:
            OperationTimeout: The timeout expired.
            LimitExceeded: 1,000 calls are already waiting.
        """
        return await wait_any(self._client, what, timeout)

    @overload
    def exclusive(
        self,
        name: str,
        *,
        key: str | Callable[..., object] | None = None,
        timeout: Duration | None = None,
        skip: Literal[False] = False,
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Awaitable[R]]]: ...
    @overload
    def exclusive(
        self,
        name: str,
        *,
        key: str | Callable[..., object] | None = None,
        timeout: Duration | None = None,
        skip: Literal[True],
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Awaitable[R | None]]]: ...
    def exclusive(
        self,
        name: str,
        *,
        key: str | Callable[..., object] | None = None,
        timeout: Duration | None = None,
        skip: bool = False,
    ) -> Callable[[Callable[P, Awaitable[Any]]], Callable[P, Awaitable[Any]]]:
        """Decorate a function so that it runs under a lock: `@cluster.exclusive("nightly")`.

        Calls run one at a time across all processes, or with `key`, one at a time for each key. If
        the lock is lost, the call raises `LockLost`. A coroutine stops at once, but a blocking
        function runs to its end. To run a job only once per occurrence, use `schedule()`.

        As with the `run` methods, the work counts as finished when the function returns, so wait
        for anything that you submit to a pool. Braces have a meaning only in `key`, not in the
        name.

        Args:
            name: The lock's name.
            key: Use one lock per key, named `NAME/KEY`. Pass a format string that names the
                function's parameters, such as `"{order.id}"`, or a function of the same arguments.
            timeout: Seconds that each call waits for the lock before raising `LockTimeout`.
            skip: If the lock is held, return `None` without calling the function.

        Returns:
            The decorator.
        """
        chooser = lock_chooser(self.lock, name, key)
        timeout = lock_timeout(name, timeout, skip=skip)

        def decorate(function: Callable[P, Awaitable[Any]]) -> Callable[P, Awaitable[Any]]:
            if not iscoroutinefunction(function):
                raise UsageError(
                    f"exclusive({name!r}) needs `async def`; in threads, use folkmoot.sync"
                )
            choose = chooser(function)

            @wraps(function)
            async def call(*args: P.args, **options: P.kwargs) -> Any:
                lock = choose(args, options)
                try:
                    grant = await lock.acquire(timeout=timeout)
                except LockTimeout:
                    if skip:
                        return None
                    raise
                async with grant:
                    return await function(*args, **options)

            return call

        return decorate

    def hand_over(self, *, within: Duration = 30, timeout: Duration | None = 10) -> HandOver:
        """Reserve this client's locks, permits and leaderships for a replacement process.

        ```python
        async with cluster.hand_over() as offer:
            await path.write_text(offer)  # for take_over()
        ```

        Entering stops the guarded blocks and waits for them to exit. Leaving closes this cluster
        object. Its users get `GrantLost` with the cause `"handed over"`, or `ClosedError`. If the
        block raises, the grants are released instead.

        Calling it inside a grant's block raises `UsageError`, because it would wait for itself. If
        a holder does not finish within `timeout`, `OperationTimeout` is raised and nothing is
        handed over. That holder keeps its lock until it finishes, and the other locks are released.
        Holders get `LockLost` with the cause `hand-over failed`, and waiters `Unavailable`.

        Other work is affected as follows:

        - A queue job is stopped, and requeued without using an attempt. A running occurrence of a
          schedule is stopped and not repeated.
        - A grant from `acquire()`, outside a block, is handed over and marked lost immediately. The
          code that uses it is not awaited.
        - Grants that this process has taken over but not yet acquired are included.
        - In the sync API, a holder that requests another grant meanwhile gets `ClosedError`.
        - A mutex is awaited until `release()`, unless the calling thread acquired it.
        - A lease's block, or a block with `lease=`, is stopped and awaited. The lease keeps its
          grants.
        - A write or transaction in flight may have been applied, so check before retrying.
        - Group memberships and owned keys are removed when the offer is created. Beyond 1,000 names
          or about 50,000 watches and keys, they are removed at the takeover.
        - Watches and subscriptions end with this block. Until then, a watch continues with a
          `Resync`.

        A handover transfers at most 1,000 names and about 4,000 grants. Watchers and waiters lower
        that limit, to about 400 grants with 60 watchers per lock. The rest are released at the
        takeover and omitted from its result. The reservation lasts at least the session timeout,
        and at most 600 seconds.

        Args:
            within: Seconds for which the grants stay reserved for `take_over()`.
            timeout: Seconds to wait for the guarded blocks to exit.

        Returns:
            An async context manager that yields the offer, a string.
        """
        return HandOver(self._client, within, timeout)

    async def take_over(
        self, offer: str, *, within: Duration = 10, timeout: Duration | None = None
    ) -> Names:
        """Claim the grants that another process reserved with `hand_over()`.

        Then acquire each one as usual. It is granted immediately with a new fencing token,
        including to a caller that is already waiting.

        Args:
            offer: The string that `hand_over()` yielded.
            within: Seconds after which grants that you have not acquired are released.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            The names of the resources. Empty if the offer has expired or was already used.
        """
        return await take_over(self._client, offer, within, timeout)

    async def lease(
        self, ttl: Duration, *, label: str = "", timeout: Duration | None = None
    ) -> Lease:
        """Create a lease: an owner of grants and keys that outlives this client.

        Args:
            ttl: Seconds until it expires unless it is renewed, from 0.1 s to 30 days.
            label: Text that identifies it in listings.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            The lease. Pass it as `lease=`, and give its `id` to the process that continues.

        Raises:
            BadCommand: A server runs a release without leases.
            LimitExceeded: The cluster or this identity has too many leases.
        """
        return await create_lease(self._client, ttl, label, timeout)

    async def find_lease(self, lease_id: str, *, timeout: Duration | None = None) -> Lease:
        """Continue with an existing lease, without renewing it.

        Args:
            lease_id: The lease's `id`.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            The lease.

        Raises:
            LeaseLost: The lease has ended, or belongs to another cluster.
            PermissionDenied: Another identity created the lease.
            UsageError: The string is not a lease ID.
        """
        return await find_lease(self._client, lease_id, timeout)

    async def leases(self, *, timeout: Duration | None = None) -> Leases:
        """List the leases, oldest first. Under access rules, only an administrator sees all.

        Args:
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        return await list_leases(self._client, timeout)

    async def revoke_lease(self, number: int, *, timeout: Duration | None = None) -> bool:
        """Forcibly end a lease, as an administrator.

        Its grants pass on immediately, as those of a lost holder. The holder keeps running until it
        is notified, so it can overlap with the next; only fencing protects against that.

        Args:
            number: The lease's public number.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            Whether the lease existed.
        """
        return await revoke_lease(self._client, number, timeout)
