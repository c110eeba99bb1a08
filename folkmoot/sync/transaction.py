"""Blocking transactions. `folkmoot/api/transaction.py` has the implementation."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, ParamSpec, Self, TypeVar

from folkmoot.api.transaction import not_a_method
from folkmoot.core.diagnostics.usage_hints import answers_guesses
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grants.classes import Grant
from folkmoot.sync.lease import async_argument
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.reader import Consumer, Delivery
from folkmoot.sync.runtime.thread import present_call, this_process

if TYPE_CHECKING:
    from folkmoot.api.transaction import Outcome
    from folkmoot.core.client.resource import Fence
    from folkmoot.core.types import Duration

P = ParamSpec("P")
R = TypeVar("R")


@answers_guesses
class Transaction:
    """An atomic group of writes: `with cluster.transaction() as t`.

    The operations are sent when the block ends, unless it raises. A direct write or a nested
    transaction in the block raises `UsageError`. IDs, rate limiters, acquisitions, leases and
    `extend()` work there and take effect at once, as do the writes of other tasks and threads.

    A transaction can cause up to 100,000 events. Each watched change counts as an event, as does
    each holder or waiter of the resources involved.

    If a result cannot be decoded, the transaction is still applied, and that `value` raises
    `DecodeError`. If a custom state machine fails after accepting its operation, the transaction
    raises `ResourceBroken`. Its resource and those already changed are marked broken, so no partial
    result is visible.
    """

    def __init__(self, cluster: ClusterBase, timeout: Duration | None) -> None:
        self._cluster = cluster
        self._async = cluster.session().cluster.transaction(timeout=timeout)
        self._grants: list[Grant] = []
        """The grants that the transaction operates on, as in `t.do(task.release)`."""

    def do(self, operation: Callable[P, R], *args: P.args, **options: P.kwargs) -> Outcome[R]:
        """Add an operation: write `t.do(counter.add, 1)`, not `t.do(counter.add(1))`.

        Each operation sees the effects of earlier ones. Arguments are copied with
        `copy.deepcopy()`; one that cannot be copied must stay unchanged until the block ends.

        A resource can appear only once in a transaction, except with these operations:

        - Counter: `add`, `set`, `compare_and_set`.
        - Maps, set, value: those that name their keys and do not use `owned=`; on a multimap, those
          that name a value.
        - Tree: `create`, `set`.
        - List: all writes.
        - Latch: `count_down`.
        - Queue: `put`, `task.release`.
        - Topic: `publish`, `message.ack`.

        An operation can release a grant, as in `t.do(task.release)`. The grant counts as not held
        while the transaction is in flight, and as held again if it is rejected. If you stop waiting
        for the result, the grant is released and its block is told to stop.

        Args:
            operation: A primitive's method that issues a single command.
            *args: Its positional arguments.
            **options: Its keyword arguments.

        Returns:
            An `Outcome` whose `value` is available after the commit.

        Raises:
            UsageError: The operation cannot be added, or the call is outside the block. After the
                101st operation, the transaction fails even if you catch this error.
        """
        owner = getattr(operation, "__self__", None)
        if not isinstance(owner, Proxy | Grant | Delivery | Consumer):
            raise not_a_method(operation)
        counterpart: Any = getattr(owner._async, operation.__name__)  # noqa: SLF001
        async_options = {name: async_argument(value) for name, value in options.items()}
        if options.get("owned"):
            self._cluster.session().note_session_state()
        outcome: Outcome[R] = self._async.do(
            counterpart, *map(async_argument, args), **async_options
        )
        if isinstance(owner, Grant):
            self._grants.append(owner)
        elif isinstance(owner, Proxy):
            this_process().note_write(owner.name)
        return outcome

    def require(self, grant: Fence | Mapping[str, Fence]) -> None:
        """Commit only if a grant is still held. Otherwise leaving the block raises `Fenced`.

        Args:
            grant: A lock grant, leadership term or queue task, or a mapping of several grants.
        """
        self._async.require(grant)

    def __enter__(self) -> Self:
        self._cluster.run(self._async.__aenter__)
        block = self._async._block  # noqa: SLF001
        assert block is not None
        block.mark_context()  # the event loop has marked only its copy of this thread's context
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        async def leave() -> None:
            for grant in self._grants if error is None else ():
                await grant.before_release(present_call().caller)
            await self._async.__aexit__(kind, error, trace)

        # `leave` may never run, as when an enclosing grant is lost.
        self._async._leave_block()  # noqa: SLF001
        self._cluster.run(leave)
