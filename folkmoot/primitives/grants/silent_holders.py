"""Logs the name of a silent process that keeps this client waiting.

Only a session with the process lifetime keeps its grants through a stall, so only clients on
`shared://` ask. A wait costs no timer or request of its own: the client looks through its waiting
claims periodically, and makes two small reads per resource for each BLOCKED_S of waiting.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from folkmoot.client.driver import SessionDriver
from folkmoot.client.resource import ReadCall, ResourceHandle
from folkmoot.client.session.claim_states import State
from folkmoot.core.errors import FolkmootError
from folkmoot.core.types import Consistency
from folkmoot.primitives.base.grant_machine import HeldMachine
from folkmoot.primitives.grants.claim import Claim
from folkmoot.runtime import loggers

BLOCKED_S = 30.0
"""How long a wait, and its holder's silence, must both last to be logged."""
POLL_S = 2.0
CHECKS_MAX = 100
"""The most resources that a client asks about in one poll. The others wait for later polls."""

_HEARTBEAT = 'open its cluster with session_lifetime="heartbeat" (FOLKMOOT_CLIENT_SESSION_LIFETIME)'
_TTL = f"acquire with ttl= in Python, or {_HEARTBEAT}"
_REMEDIES = {
    "lock": _TTL,
    "read_write_lock": _TTL,
    "semaphore": _TTL,
    "schedule": f"use worker(ttl=), or {_HEARTBEAT}",
    "election": _HEARTBEAT,
    "topic": _HEARTBEAT,
}
"""For each type of resource whose waiters are held up by holders, how to limit a stall."""


class HolderCheck:
    """Checks the holders of one resource or cursor, for all of a client's tasks that await it."""

    def __init__(self, client: SessionDriver[Any], title: str, cursor: str = "") -> None:
        self._client, self._title, self._cursor = client, title, cursor
        self.due = client.now() + BLOCKED_S
        self._reported = 0
        """The session whose current silence has been logged, or 0."""

    def poll(self, resource: ResourceHandle) -> None:
        """Ask for the holders and then for their silence, if that is due."""
        if self._client.now() >= self.due:
            self.due = self._client.now() + BLOCKED_S
            name = "describe" if self._cursor else HeldMachine.folkmoot_holders.__name__
            _Question(resource, name, (), partial(self._ask_silence, resource.type_name)).ask()

    def _ask_silence(self, type_name: str, holders: Any) -> None:
        if self._cursor:
            holders = [row[2:4] for row in holders["cursors"] if row[0] == self._cursor]
        holders = [one for one in holders if one[0] != self._client.session_id]
        sessions = [session for session, _ in holders]
        report = partial(self._report, _REMEDIES[type_name], holders)
        _Question(self._client.directory, "folkmoot_silence", (sessions,), report).ask()

    def _report(self, remedy: str, holders: list[Any], silences_ms: list[int]) -> None:
        found = zip(silences_ms, holders, strict=True)
        silent_ms, (session, name) = max(found, default=(0, (0, "")))
        if silent_ms < 1000 * BLOCKED_S:
            self.due, self._reported = self._client.now() + BLOCKED_S - silent_ms / 1000, 0
        elif session != self._reported:
            self._reported = session
            loggers.client.warning(
                "waiting for %s, whose holder %r (session %d) has been silent for %.0f s. That "
                "process is stopped or blocked: resume it or kill it. To limit such a stall, %s",
                *(self._title, name, session, silent_ms / 1000, remedy),
                extra={"folkmoot_event": "waiting"},
            )


class _Question(ReadCall):
    """A read whose answer goes to a function. Errors, as from an older server, are ignored."""

    __slots__ = ("_then",)

    def __init__(
        self,
        resource: ResourceHandle,
        name: str,
        args: tuple[Any, ...],
        then: Callable[[Any], None],
    ) -> None:
        super().__init__(resource, name, args, Consistency.SEQUENTIAL, 0)
        self._then = then

    def ask(self) -> None:
        with suppress(FolkmootError):
            self._client.read(self)
            self._client.expire_after(self, BLOCKED_S)

    def finished(self) -> None:
        super().finished()
        if self.error is None:
            self._then(self.value)


class WaitMonitor:
    """Polls a `HolderCheck` for everything that a client waits for, until nothing waits."""

    done = False

    def __init__(self, client: SessionDriver[Any]) -> None:
        self._client = client
        self._checks: dict[tuple[int, str], HolderCheck] = {}

    @classmethod
    def start(cls, client: SessionDriver[Any]) -> None:
        """Start the client's monitor, unless it is running or not needed."""
        if client.wait_monitor is None and client.proofs is not None:
            client.wait_monitor = cls(client)
            client.expire_after(client.wait_monitor, POLL_S)

    def run_out(self) -> None:
        """Poll the checks that are due first, and forget those of waits that have ended."""
        client, earlier = self._client, self._checks
        waiting = {
            (one.resource.resource_id, one.cursor): one
            for one in client.requests.all()
            if isinstance(one, Claim) and one.state is State.WAITING
            if one.resource.type_name in _REMEDIES
        }
        checks = self._checks = {
            key: earlier.get(key) or HolderCheck(client, claim.title, claim.cursor)
            for key, claim in waiting.items()
        }
        for key in sorted(checks, key=lambda key: checks[key].due)[:CHECKS_MAX]:
            checks[key].poll(waiting[key].resource)
        if waiting:
            client.expire_after(self, POLL_S)
        else:
            client.wait_monitor = None
