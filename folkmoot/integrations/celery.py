"""Celery's beat on every machine: one of them sends the tasks, and another goes on when it ends.

    celery -A proj beat --scheduler folkmoot.integrations.celery:Scheduler

Two beats of Celery's own send each task twice, and a single one is missed when its machine is down.
These elect one. When each task was sent last is in the cluster, written under the leader's fencing
token BEFORE the task is sent: so no task is sent twice, and the next leader sends at once what came
due while there was none.

The URL is the setting `folkmoot_url`, or the environment's FOLKMOOT_URL. Applications that share a
cluster need names: that of the application (`Celery("shop")`), or the setting `folkmoot_beat`.
"""

from __future__ import annotations

import logging
import socket
from contextlib import ExitStack, suppress
from datetime import datetime
from hashlib import sha256
from typing import Any

from celery import beat

import folkmoot.sync
from folkmoot.core.errors import ElectionTimeout, FolkmootError, LeadershipLost
from folkmoot.url import configured_url

logger = logging.getLogger("folkmoot.celery")

LOOK_S = 1.0
"""Seconds between two looks of a beat that does not lead."""
UNKNOWN_S = 24 * 3600.0
"""So long the last run is kept of a task that the leader does not know: another beat may."""
KEY_BYTES_MAX = 256


class Scheduler(beat.Scheduler):
    """Sends what is due while it leads, and waits otherwise."""

    def setup_schedule(self) -> None:
        """Read the schedule from the settings. Nothing is connected before the first tick."""
        super().setup_schedule()
        url = configured_url(self.app.conf.get("folkmoot_url"), "folkmoot_url")
        self._cluster = folkmoot.sync.open(url, name=_name())
        name = self.app.conf.get("folkmoot_beat") or f"celery-beat/{self.app.main or ''}"
        self._election = self._cluster.election(name)
        self._runs = self._cluster.map(f"{name}/runs", float)
        self._first = {name: entry.last_run_at for name, entry in self.schedule.items()}
        self._leading = ExitStack()
        self._term: folkmoot.sync.Term[Any] | None = None

    def tick(self, *args: Any, **options: Any) -> float:
        """Send what is due, if this one leads; return the seconds until the next tick."""
        try:
            if not self._leads():
                return LOOK_S
            seconds: float = super().tick(*args, **options)
        except FolkmootError as error:
            logger.warning("this beat does not lead any more: %s", error)
            self._resign()
            return LOOK_S
        return min(seconds, LOOK_S)  # the leadership may be lost meanwhile

    def reserve(self, entry: Any) -> Any:
        """Note that a task is sent now, before it is: who leads next will not send it again."""
        following: Any = super().reserve(entry)
        self._runs.set(_key(entry.name), following.last_run_at.timestamp(), fence=self._term)
        return following

    def close(self) -> None:
        """End the leadership, so that another beat goes on at once."""
        super().close()
        self._resign()
        self._cluster.close()

    def _leads(self) -> bool:
        if self._term is not None and self._term.held:
            return True
        self._resign()
        try:
            term = self._leading.enter_context(self._election.lead(timeout=0))
        except ElectionTimeout:
            return False
        logger.info("this beat leads now, and sends the tasks")
        sent = dict(self._runs.items())
        for name, entry in self.schedule.items():
            zone = entry.default_now().tzinfo
            sent_at = sent.pop(_key(name), None)
            if sent_at is None:  # it was never sent, whatever it says
                first = self._first.get(name, entry.last_run_at) or entry.default_now()
                sent_at = first.timestamp()
            # Or each restart would count anew. It also ends the time to live that is given below.
            self._runs.set(_key(name), sent_at, fence=term)
            entry.last_run_at = datetime.fromtimestamp(sent_at, zone)
        for key in sent:  # removed from the schedule, or new in a deployment that is under way
            self._runs.touch(key, UNKNOWN_S, fence=term)
        self._heap = None  # is made anew
        self._term = term
        return True

    def _resign(self) -> None:
        self._term = None
        with suppress(LeadershipLost):
            self._leading.close()


def _key(name: str) -> str:
    """Celery names a task that was given no name after its arguments, however long they are."""
    data = name.encode()
    return name if len(data) <= KEY_BYTES_MAX else f"{name[:40]} {sha256(data).hexdigest()}"


def _name() -> str:
    return f"{socket.gethostname()} celery beat"
