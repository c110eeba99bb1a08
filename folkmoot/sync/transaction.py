"""Blocking transactions. `folkmoot/api/transaction.py` has the implementation."""

# ruff: noqa: SLF001 - this class stands for its asynchronous counterpart

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import copy_context
from types import TracebackType
from typing import TYPE_CHECKING, Any, ParamSpec, Self, TypeVar

from folkmoot.api.transaction import not_a_method
from folkmoot.client.session.loan import NeedsLoop
from folkmoot.core.diagnostics.usage_hints import answers_guesses
from folkmoot.runtime.backend import ON_BEHALF_OF
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.direct.calls import borrow
from folkmoot.sync.direct.patches import methods_of
from folkmoot.sync.direct.transactions import DirectTransaction
from folkmoot.sync.grants.classes import Grant
from folkmoot.sync.lease import async_argument
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.reader import Consumer, Delivery
from folkmoot.sync.runtime.statement import unless_left, watched
from folkmoot.sync.runtime.thread import present_call, this_caller, this_process

if TYPE_CHECKING:
    from folkmoot.api.transaction import Outcome
    from folkmoot.client.resource import Fence, ResourceHandle
    from folkmoot.core.types import Duration
    from folkmoot.sync.direct.loan import Loan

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
        self._session = cluster.session()
        self._resources: list[ResourceHandle] | None = []
        """The resource of each operation, if the calling thread may run them all."""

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
        counterpart: Any = getattr(owner._async, operation.__name__)
        async_options = {name: async_argument(value) for name, value in options.items()}
        if options.get("owned"):
            self._cluster.session().note_session_state()
        outcome: Outcome[R] = self._async.do(
            counterpart, *map(async_argument, args), **async_options
        )
        if not _may_run_here(owner, operation.__name__, options):
            self._resources = None
        elif self._resources is not None:
            self._resources.append(counterpart.__self__._resource)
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
        if self._resources is not None:
            count = len(grant) if isinstance(grant, Mapping) else 1
            self._resources += [self._session.cluster.client.directory] * count

    def __enter__(self) -> Self:
        undo, transaction = unless_left(self), self._async
        is_new = transaction._block is None  # otherwise this raises, and the open block must stay
        if is_new:
            undo.append(transaction._leave_block)
        try:
            if self._borrow() is not None:
                context = copy_context()
                context.run(ON_BEHALF_OF.set, this_caller())
                context.run(transaction._enter_block)
            else:
                self._cluster.run(transaction.__aenter__)
            assert transaction._block is not None
            transaction._block.mark_context()  # only a copy of this context is marked so far
        except BaseException:  # such as Ctrl-C: `__exit__` will not be called
            if is_new:
                transaction._leave_block()
            raise
        return self

    @watched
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
        self._async._leave_block()
        if error is not None or not self._commit_directly():
            self._cluster.run(leave)

    def _commit_directly(self) -> bool:
        """Commit from this thread. Return False if nothing was sent, and the loop must do it."""
        transaction, resources = self._async, self._resources
        # An interrupt in `do()` or `require()` may have kept a resource from being recorded.
        if resources is None or len(resources) != len(transaction._steps):
            return False
        if (loan := self._borrow()) is None:
            return False
        transaction._check_size()
        try:
            if resources:
                DirectTransaction(loan, transaction, resources).run()
        except NeedsLoop:
            self._session.back_off()
            return False
        return True

    def _borrow(self) -> Loan | None:
        if methods_of(self._async).are_patched():
            return None
        return borrow(self._session.loan_policy, self._session.process)


def _may_run_here(owner: object, name: str, options: Mapping[str, object]) -> bool:
    """Return whether the calling thread may run a method as an operation of a transaction."""
    if not isinstance(owner, Proxy) or name not in owner._direct_names:
        return False
    methods = owner._direct_methods
    is_plain = options.get("lease") is None and not options.get("parents")
    return is_plain and methods is not None and not methods.are_patched()
