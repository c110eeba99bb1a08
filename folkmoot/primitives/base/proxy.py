"""The base class of all proxies.

A proxy is a thin, typed interface to one resource: it turns method calls into commands, queries and
watches. The data stays on the servers. The base class tracks only the highest revision that the
proxy has written.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Coroutine, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeVar, TypeVarTuple, Unpack

from folkmoot.client.resource import Operation, Owner, ResourceHandle
from folkmoot.client.session.loan import DIRECT_CALL
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.diagnostics.usage_hints import unknown_option
from folkmoot.core.errors import UsageError
from folkmoot.core.types import Consistency, Duration, seconds
from folkmoot.primitives.base.options import Fence
from folkmoot.primitives.base.proxy_recipe import recipe_of
from folkmoot.primitives.watching.subscription_table import KEY
from folkmoot.primitives.watching.watch import StateSource, Watch

C = TypeVar("C")
R = TypeVar("R")
Args = TypeVarTuple("Args")


@internal("configuration")
class Proxy:
    """Base class of the client-side objects that represent a resource.

    Given a resource or cluster of `folkmoot.sync` as its first argument, a subclass returns a
    blocking form of the proxy. Public methods block. Grants, watches, async context managers and
    async generators that they return become their blocking counterparts. For type checkers, use
    `folkmoot.sync.Blocking`.

    A subclass sends commands with `_write()`, runs queries with `_read()`, and creates watches with
    `_watch()`. These methods are part of the public interface.

    In both the async and the blocking API, a pickled proxy is rebuilt from its constructor's
    arguments.
    """

    _waits_by: ClassVar[tuple[str, ...]] = ()
    """The names of the methods that `Cluster.wait_any` can wait for. The first is the default."""
    _ends_with: ClassVar[Mapping[str, tuple[str, str]]] = {}
    """For each method in `_waits_by` that does more than wait, the names of two methods: one that
    only waits, and one that turns the outcome of the wait into the final result.
    """

    def __init__(self, resource: ResourceHandle) -> None:
        if isinstance(resource, str):
            name = type(self).__name__
            raise UsageError(f"a {name} belongs to a cluster: cluster.{name.lower()}({resource!r})")
        if not hasattr(resource, "client"):
            raise UsageError(
                f"a {type(self).__name__} needs a resource, not {resource!r}: pass the result of "
                "cluster.resource(machine, name) as its first argument"
            )
        self._resource = resource
        self._client = resource.client
        self._revision = 0

    if not TYPE_CHECKING:  # type checkers should check constructor calls against `__init__`

        def __new__(cls, *args, **options):
            """Return a proxy, or its blocking form for a resource of `folkmoot.sync`."""
            first = args[0] if args else next(iter(options.values()), None)
            # On a class, `hasattr` builds an error message for a missing attribute, which is slow.
            if type(first) is not ResourceHandle and hasattr(type(first), "_blocking_proxy"):
                return first._blocking_proxy(cls, args, options)  # noqa: SLF001
            proxy = super().__new__(cls)
            vars(proxy)["_folkmoot_arguments"] = args, options  # pickling repeats this call
            return proxy

        __new__.__wrapped__ = __init__  # for `inspect.signature`

    @property
    def name(self) -> str:
        """The resource's name."""
        return self._resource.name

    @cached_property  # unlike a property, it lets a subclass set its own `cluster`
    def cluster(self) -> Any:
        """The proxy's cluster. Enter the cluster before you use an unpickled proxy."""
        return self._resource.cluster

    def _write(
        self,
        operation: Operation[Unpack[Args], R],
        *args: Unpack[Args],
        fence: Fence | None = None,
        lease: Owner | None = None,
        timeout: Duration | None = None,
        **unknown: object,
    ) -> Coroutine[Any, Any, R]:
        """Send a command immediately.

        Args:
            operation: The machine's method.
            *args: The command's arguments, as plain data.
            fence: A grant that must still be held when the command is applied.
            lease: Act for this lease: the machine sees its number as `context.session`.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
            **unknown: Any other option raises `UsageError`, which names the calling method.

        Returns:
            A coroutine that returns the command's result.
        """
        if lease is not None and self._resource.machine is None:
            # Built-in methods that support leases handle `lease` themselves, so reject it here.
            unknown["lease"] = lease
        if unknown:
            raise unknown_option(self, unknown)
        timeout_s = None if timeout is None else seconds(timeout)  # validate before sending
        if (direct := DIRECT_CALL.get()) is not None and direct.resource is self._resource:
            return direct.write(operation, args, fence, timeout_s)  # type: ignore[no-any-return]
        if self._client.unreported and fence is None:
            self._client.unreported.check_write()
        if self._client.transactions:
            self._client.transactions.note_write(self._resource.target, operation)
        return self._resource.send(operation, *args, fence=fence, lease=lease).wait(timeout_s)

    def _is_alone(self) -> bool:
        """Return whether the running method was called outside a transaction."""
        if (direct := DIRECT_CALL.get()) is not None and direct.resource is self._resource:
            return bool(direct.is_alone)
        return self._client.collector is None

    def _note_revision(self, revision: int) -> None:
        # Threads of the blocking API may update the same proxy. Calling `max` would allow a thread
        # switch between the read and the write, which could lose the higher revision.
        if revision > self._revision:
            self._revision = revision

    def _read(
        self,
        operation: Operation[Unpack[Args], R],
        *args: Unpack[Args],
        consistency: Consistency | str = Consistency.LINEARIZABLE,
        at_least: int = 0,
        timeout: Duration | None = None,
        **unknown: object,
    ) -> Coroutine[Any, Any, tuple[R, int]]:
        """Run a query. It is sent when the result is awaited.

        Args:
            operation: The machine's method.
            *args: The query's arguments, as plain data.
            consistency: The consistency level.
            at_least: The oldest revision that the result may reflect.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
            **unknown: Any other option raises `UsageError`, which names the calling method.

        Returns:
            A coroutine that returns the query's result and its revision.
        """
        if unknown:
            raise unknown_option(self, unknown)
        if (direct := DIRECT_CALL.get()) is not None and direct.resource is self._resource:
            return direct.read(operation, args, consistency, at_least, timeout)  # type: ignore[no-any-return]
        return self._resource.query(
            operation, *args, consistency=consistency, at_least=at_least, timeout=timeout
        )

    def _watch(
        self,
        query: Callable[..., Any],
        changes: Mapping[str, Callable[[Any, int], C]],
        read: Callable[[Any], Any] = lambda answer: answer,
        *args: object,
        initial: bool = False,
        buffer: int | None = None,
        follow: bool = False,
        key: str = "",
    ) -> Watch[C]:
        """Return a watch of the events that the machine sends with `tell()`.

        Args:
            query: The machine's query that supplies the state for a `Resync`.
            changes: For each kind of event, a function of its payload and revision that returns
                the item to yield.
            read: Converts the query's result to the snapshot of a `Resync`.
            *args: The query's arguments.
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.
            key: Subscribe to this key only.
        """
        source = StateSource(query, changes, read, *args)
        if key:
            source.filter = KEY, key
        return Watch(self._resource, source, initial=initial, buffer=buffer, follow=follow)

    def __reduce__(self) -> str | tuple[Any, ...]:
        if type(self).__getstate__ is not object.__getstate__:  # a subclass pickles itself
            return object.__new__, (type(self),), self.__getstate__()
        cluster = self._resource.cluster
        return operator.call, (recipe_of(self, cluster), cluster)

    def __copy__(self) -> Self:
        copied = object.__new__(type(self))
        vars(copied).update(vars(self))
        return copied

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"
