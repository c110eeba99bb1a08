"""Handing over, as threads do it."""

from __future__ import annotations

from types import TracebackType

from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.types import Duration
from folkmoot.sync.proxy import ClusterBase


@instead({"async with": "with cluster.hand_over() as offer:"})
class HandOver:
    """The context manager of `Cluster.hand_over()`. Save the offer that it yields in the block."""

    def __init__(self, cluster: ClusterBase, within: Duration, timeout: Duration | None) -> None:
        self._cluster = cluster
        self._async = cluster.session().cluster.hand_over(within=within, timeout=timeout)

    def __enter__(self) -> str:
        """End the code that is guarded, and offer what it held; return the offer."""

        async def enter() -> str:
            self._cluster.session().monopolize()
            return await self._async.__aenter__()

        return self._cluster.run(enter)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the cluster. Where the body has failed, all is given back."""
        self._cluster.clean_up(lambda: self._async.__aexit__(kind, error, trace))
