"""Transactions of threads (see `folkmoot/api/transaction.py`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, ParamSpec, Self, TypeVar

from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grant import Grant
from folkmoot.sync.lease import async_argument
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.reader import Consumer, Delivery
from folkmoot.sync.thread import present_call

if TYPE_CHECKING:
    from folkmoot.api.transaction import Outcome
    from folkmoot.core.client.resource import Fence
    from folkmoot.core.types import Duration

P = ParamSpec("P")
R = TypeVar("R")


@instead({"async with": "with cluster.transaction() as t:", "await": "t.do(counter.add, 1)"})
class Transaction:
    """An atomic group of writes: `with cluster.transaction() as t`.

    The operations are sent when the block ends, unless it raises. A write that is called directly
    in the block is applied at once, and logs a warning.
    """

    def __init__(self, cluster: ClusterBase, timeout: Duration | None) -> None:
        self._cluster = cluster
        self._async = cluster.session().cluster.transaction(timeout=timeout)
        self._grants: list[Grant] = []
        """Those of which it has an operation, such as `release`."""

    def do(self, operation: Callable[P, R], *args: P.args, **options: P.kwargs) -> Outcome[R]:
        """Add an operation: write `t.do(counter.add, 1)`, not `t.do(counter.add(1))`.

        Each operation sees the effects of earlier ones. Arguments are copied with
        `copy.deepcopy()`; one that cannot be copied must stay unchanged until the block ends.

        Args:
            operation: A primitive's method that issues a single command.
            *args: Its positional arguments.
            **options: Its keyword arguments.

        Returns:
            An `Outcome` whose `value` is available after the commit.

        Raises:
            UsageError: The operation cannot be added, or the transaction is not open.
        """
        owner = getattr(operation, "__self__", None)
        if not isinstance(owner, Proxy | Grant | Delivery | Consumer):
            raise self._async._not_a_method(operation)  # noqa: SLF001 - its counterpart
        counterpart: Any = getattr(owner._async, operation.__name__)  # noqa: SLF001 - what it calls
        how = {name: async_argument(value) for name, value in options.items()}
        if options.get("owned"):
            self._cluster.session().note_session_state()
        outcome: Outcome[R] = self._async.do(counterpart, *map(async_argument, args), **how)
        if isinstance(owner, Grant):
            self._grants.append(owner)
        return outcome

    def require(self, grant: Fence | Mapping[str, Fence]) -> None:
        """Commit only if a grant is still held. Otherwise leaving the block raises `Fenced`.

        Args:
            grant: A lock grant, leadership term or queue task.
        """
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
