"""Decides when a running client switches to a renewed token or certificate.

Pure: no I/O, no clock, no randomness. Driven by `client/session/connector.py`.

A server checks credentials when a connection opens. When the client's files change, it therefore
opens a trial connection with the new credential, and moves its session there. Other connections use
the previous token until that succeeds, so a mistake in the token file costs nothing.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from folkmoot.core.diagnostics.reminder import Reminder

POLL_S = 2.0
"""The shortest interval between two checks for a renewed credential."""


class Credential(NamedTuple):
    """What a client presented on a connection."""

    token: str = ""
    certificate_ends_at: float = math.inf
    """When the client's certificate expires. This tells a renewed one from its predecessor."""


class Renewal:
    """The credential that a client uses, and the source of newer ones."""

    def __init__(self, token: str) -> None:
        self.in_use = self._candidate = Credential(token)
        self.due_at = math.inf
        """When to check for a renewed credential."""
        self._read: Callable[[], Credential] | None = None
        self._retry = Reminder(-math.inf)

    def follow(self, read: Callable[[], Credential]) -> None:
        """Take credentials from `read`, which returns the one that is in the files now."""
        self._read, self.in_use, self.due_at = read, read(), -math.inf

    @property
    def has_token_file(self) -> bool:
        """Whether the token comes from a file, so that a valid one may yet replace it."""
        return self._read is not None and bool(self.in_use.token)

    def poll(self, now: float, delay_s: float) -> Credential | None:
        """Return a renewed credential if it is time to try one, and schedule the next check.

        `delay_s` is added to the interval. Repeated tries of one credential become less frequent.
        """
        self.due_at = now + POLL_S + delay_s
        latest = self.latest()
        if latest != self._candidate:
            self._candidate, self._retry = latest, Reminder(now)
        return latest if latest != self.in_use and self._retry.is_due(now) else None

    def replace(self, denied: Credential) -> bool:
        """Handle a server's denial of a credential. Return whether there is another to try."""
        if denied == self.in_use:
            self.in_use = self.latest()
        return denied != self.in_use

    def latest(self) -> Credential:
        """Return the credential that is in the files now."""
        return self.in_use if self._read is None else self._read()
