"""The recent request rates of sessions, collected from the servers that they are connected to."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from heapq import nlargest
from typing import Any

import anyio

from folkmoot.core.errors import FolkmootError


class RequestRates:
    """The writes and reads per second of each session that some server has reported."""

    def __init__(self) -> None:
        self._rates: dict[int, tuple[float, float]] = {}

    def add(self, rows: Iterable[tuple[int, float, float]]) -> None:
        """Add one server's response to `request_rates`. A session that just moved can be in two."""
        for session_id, writes, reads in rows:
            known = self._rates.get(session_id, (0.0, 0.0))
            self._rates[session_id] = known[0] + writes, known[1] + reads

    async def collect(
        self, requests: Iterable[Callable[[], Awaitable[Any]]], timeout_s: float
    ) -> None:
        """Ask servers concurrently. If one fails or is too slow, its sessions stay unknown."""

        async def ask(request: Callable[[], Awaitable[Any]]) -> None:
            with anyio.move_on_after(timeout_s), suppress(FolkmootError):
                self.add(await request())

        async with anyio.create_task_group() as tasks:
            for request in requests:
                tasks.start_soon(ask, request)

    def busiest(self, count: int) -> list[int]:
        """Return the IDs of up to `count` sessions with recent requests, the busiest first."""
        totals = {one: sum(rates) for one, rates in self._rates.items() if any(rates)}
        return nlargest(count, totals, key=totals.__getitem__)

    def added_to(self, session: dict[str, Any]) -> dict[str, Any]:
        """Return a session's row with its rates, which are None if they are unknown."""
        rates = self._rates.get(session["session_id"])
        writes, reads = (round(rates[0], 1), round(rates[1], 1)) if rates else (None, None)
        return session | {"writes_per_s": writes, "reads_per_s": reads}
