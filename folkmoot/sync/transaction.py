"""Transactions of threads (see `folkmoot/transaction.py`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, ParamSpec, Self, TypeVar

from folkmoot.core.errors import UsageError
from folkmoot.core.usage_hints import instead
from folkmoot.sync.grant import Grant, counterpart_of
from folkmoot.sync.proxy import ClusterBase, Proxy
from folkmoot.sync.reader import Consumer, Delivery
from folkmoot.sync.thread import present_call

if TYPE_CHECKING:
    from folkmoot.core.client.resource import Fence
    from folkmoot.core.types import Duration
    from folkmoot.transaction import Outcome

P = ParamSpec("P")
R = TypeVar("R")


@instead({"async with": "with cluster.transaction() as t:", "await": "t.do(counter.add, 1)"})
class Transaction:
    """Operations on any resources, all or none: `with cluster.transaction() as t`.

    Nothing is sent before the body has ended, and nothing if that raises.
    """

    def __init__(self, cluster: ClusterBase, timeout: Duration | None) -> None:
        self._cluster = cluster
        self._async = cluster.session().cluster.transaction(timeout=timeout)
        self._grants: list[Grant] = []
        """Those of which it has an operation, such as `release`."""

    def do(self, operation: Callable[P, R], *args: P.args, **options: P.kwargs) -> Outcome[R]:
        """Do an operation with all others: the method itself, and what it takes.

        Not `t.do(counter.add(1))`, but `t.do(counter.add, 1)`. What it returns is the outcome's
        `value` once the transaction is done. It has to be a single command, and sees what those
        before it do. The arguments count as they are now: they are copied by `copy.deepcopy`. One
        that cannot be copied must not be changed before the body has ended.
        """
        owner = getattr(operation, "__self__", None)
        if not isinstance(owner, Proxy | Grant | Delivery | Consumer):
            raise UsageError(f"do({operation!r}): give the method itself: do(counter.add, 1)")
        counterpart: Any = getattr(owner._async, operation.__name__)  # noqa: SLF001 - what it calls
        how = {name: counterpart_of(value) for name, value in options.items()}
        outcome: Outcome[R] = self._async.do(counterpart, *args, **how)
        if isinstance(owner, Grant):
            self._grants.append(owner)
        return outcome

    def require(self, grant: Fence | Mapping[str, Fence]) -> None:
        """Do nothing unless this lock, leadership or job is still held: else Fenced is raised."""
        self._async.require(grant)

    def __enter__(self) -> Self:
        self._cluster.run(self._async.__aenter__)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        async def leave() -> None:
            for grant in self._grants if error is None else ():
                await grant._before_release(present_call().caller)  # noqa: SLF001 - its other half
            await self._async.__aexit__(kind, error, trace)

        self._cluster.run(leave)
