"""Records what a load trial does to its clients and to each server, so that a miss has a cause."""

from __future__ import annotations

import asyncio
import gc
import logging
import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import folkmoot
from benchmarks.harness.herd import Herd
from folkmoot.runtime import loggers

SAMPLE_S = 0.1


class ClientVitals(logging.Handler):
    """The state changes of this process's clients, and the delays of their shared event loop."""

    def __init__(self, clients: Sequence[folkmoot.Cluster]) -> None:
        super().__init__()
        self._clients = clients
        self._collecting_since = 0.0
        self.reset()

    def reset(self) -> None:
        self._first_attempts = self._attempts()
        self._first_times = _scheduler_times()
        self._changes = Counter[str]()
        self._delay_s = self._collection_s = self._silence_s = 0.0

    @contextmanager
    def recording(self) -> Iterator[None]:
        logger, sampler = loggers.client, asyncio.create_task(self._sample())
        level = logger.level
        logger.setLevel(logging.INFO)
        logger.addHandler(self)
        gc.callbacks.append(self._time_collection)
        try:
            yield
        finally:
            gc.callbacks.remove(self._time_collection)
            logger.removeHandler(self)
            logger.setLevel(level)
            sampler.cancel()

    def figures(self) -> dict[str, float]:
        return {
            **_times_since(self._first_times),
            "connection attempts": self._attempts() - self._first_attempts,
            "longest loop delay, ms": 1000 * self._delay_s,
            "longest garbage collection, ms": 1000 * self._collection_s,
            "oldest acknowledged keep-alive, ms": 1000 * self._silence_s,
            **dict(self._changes.most_common()),
        }

    def sessions_lost(self) -> int:
        return sum(one.stats().sessions_lost for one in self._clients)

    def emit(self, record: logging.LogRecord) -> None:
        fields = vars(record)
        if (state := fields.get("folkmoot_state")) in ("suspended", "expired"):
            cause = re.sub(r"[\d.]+:\d+", "server", fields["folkmoot_cause"])
            self._changes[f"{state} ({cause})"] += 1

    def _attempts(self) -> int:
        return sum(one.stats().connection_attempts for one in self._clients)

    def _time_collection(self, phase: str, _: dict[str, Any]) -> None:
        if phase == "start":
            self._collecting_since = time.monotonic()
        else:
            self._collection_s = max(self._collection_s, time.monotonic() - self._collecting_since)

    async def _sample(self) -> None:
        while True:
            due = time.monotonic() + SAMPLE_S
            await asyncio.sleep(SAMPLE_S)
            now = time.monotonic()
            self._delay_s = max(self._delay_s, now - due)
            cores = (one.client.core for one in self._clients)
            oldest = min(
                (one.heartbeats.alive_at for one in cores if one.session.owns), default=now
            )
            self._silence_s = max(self._silence_s, now - oldest)


class HerdVitals:
    """The same for a herd, which has neither an event loop nor garbage collections."""

    def __init__(self, herd: Herd) -> None:
        self._herd = herd
        self.reset()

    def reset(self) -> None:
        self._first_times = _scheduler_times()
        self._herd.attempts, self._herd.silence_s = 0, 0.0

    def figures(self) -> dict[str, float]:
        return {
            **_times_since(self._first_times),
            "connection attempts": self._herd.attempts,
            "oldest acknowledged keep-alive, ms": 1000 * self._herd.silence_s,
            **{f"expired ({cause})": count for cause, count in self._herd.lost.items()},
        }

    def sessions_lost(self) -> int:
        return self._herd.lost.total()


def _times_since(first: tuple[float, float]) -> dict[str, float]:
    ran_s, waited_s = _scheduler_times()
    return {"seconds on a CPU": ran_s - first[0], "seconds waiting for a CPU": waited_s - first[1]}


def _scheduler_times() -> tuple[float, float]:
    """Return the seconds spent running, and runnable (NaN if the kernel does not report it)."""
    path = Path("/proc/self/schedstat")
    waited_ns = path.read_text().split()[1] if path.exists() else "nan"
    return time.process_time(), float(waited_ns) / 1e9


def server_figures(metrics: Sequence[dict[str, Any]]) -> dict[str, float]:
    """Summarize the servers' metrics, which count from their start."""
    return {
        "sessions expired": sum(one["sessions_lost"] for one in metrics),
        "longest turn, ms": max(one["loop"]["longest_turn_ms"] for one in metrics),
        "turns that began over 150 ms late": sum(one["late_turns"] for one in metrics),
        "forwarded frames dropped": sum(one["loop"]["groups_dropped"] for one in metrics),
    }
