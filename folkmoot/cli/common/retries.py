"""The client's retry policy, with a notice for each retry."""

from __future__ import annotations

from typing import TYPE_CHECKING

from folkmoot.client.deadline import NO_DEADLINE, Retry

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.cli.common.options import Options


class ReportingRetry(Retry):
    """Retries a wait for a grant or an item, and tells the user why."""

    def __init__(self, cluster: Cluster, options: Options, *, is_established: bool = True) -> None:
        super().__init__(cluster.client, NO_DEADLINE, is_established=is_established)
        self._options = options

    async def after(self, error: BaseException) -> None:
        """Print a notice and wait for the next attempt. Raises `error` if it cannot be retried."""
        if self.covers(error):
            self._options.notice(f"{error}; waiting again")
        await super().after(error)
