"""The blocking forms of `Cluster.hand_over()` and `Cluster.take_over()`."""

from __future__ import annotations

from types import TracebackType

from folkmoot.api import hand_over
from folkmoot.core.types import Duration
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.runtime.statement import unless_left, watched
from folkmoot.sync.runtime.thread import run_later


class HandOver:
    """The context manager of `Cluster.hand_over()`.

    It yields an offer, the string that a successor passes to `take_over()` to receive this client's
    grants. Store the offer before the block ends.
    """

    def __init__(self, cluster: ClusterBase, within: Duration, timeout: Duration | None) -> None:
        self._cluster = cluster
        self._session = cluster.session()
        self._async = hand_over.HandOver(self._session.cluster.client, within, timeout)
        self._has_left = False

    def __enter__(self) -> str:
        """Stop the code that holds grants, and return the string to pass to `take_over()`."""

        async def enter() -> str:
            await self._session.start()
            self._session.monopolize()
            return await self._async.__aenter__()

        async def abandon(_: object = None) -> None:
            await self._leave(KeyboardInterrupt())

        undo = unless_left(self)
        offer = self._cluster.run(enter, abandon)
        undo.append(lambda: run_later(abandon))
        return offer

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the cluster. If the block raised, release the grants instead of handing them
        over.
        """
        self._cluster.clean_up(lambda: self._leave(error))

    async def _leave(self, error: BaseException | None) -> None:
        if not self._has_left:
            self._has_left = True
            await self._async.__aexit__(None, error, None)
