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
        # Create the client for mutexes now, or a later `mutex()` would open one that the hand-over
        # misses.
        cluster._client_for_mutexes()  # noqa: SLF001
        self._sessions = cluster._sessions()  # noqa: SLF001
        first, *others = (session.cluster.client for session in self._sessions)
        self._async = hand_over.HandOver(first, within, timeout, others)
        self._has_left = False

    def __enter__(self) -> str:
        """Stop the code that holds grants, and return the string to pass to `take_over()`."""

        async def enter() -> str:
            for session in self._sessions:
                await session.start()
                session.monopolize()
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


def take_over(
    cluster: ClusterBase, offer: str, within: Duration, timeout: Duration | None
) -> list[str]:
    """Take over the grants in `offer`, a string from another client's `hand_over()`.

    Mutexes that had their own session go to the client that `cluster.mutex()` uses.
    """
    has_mutexes = len(hand_over.parse_offer(offer)) > 1
    successor = cluster._client_for_mutexes().start() if has_mutexes else cluster  # noqa: SLF001

    async def take() -> list[str]:
        client, mutex_client = (one.session().cluster.client for one in (cluster, successor))
        return await hand_over.take_over(client, offer, within, timeout, mutex_client)

    return cluster.run(take)
