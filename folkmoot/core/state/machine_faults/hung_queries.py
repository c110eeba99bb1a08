"""Keeps a query that was interrupted from stalling the server again when its client resends it.

Pure: no I/O, no clock, no randomness.

A client gives up its connection or session long before the query is interrupted. It therefore
misses the error, and resends the query each time that it reconnects, which would never end.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.errors import CommandError
from folkmoot.core.state.machine_faults import MachineTimeout
from folkmoot.core.state.resources.resource import Resource

RESEND_S = 15.0
"""The time that clients have to reconnect, counted from the server's latest interrupted query."""


class HungQueries:
    """The errors of the queries that were interrupted recently."""

    def __init__(self) -> None:
        self.errors: dict[str, tuple[object, CommandError]] = {}
        """The connection and session that sent each query, and the query's error, by `key`."""
        self._expires_at = 0.0

    @staticmethod
    def key(identity: str, operation: list[Any], resources: Mapping[int, Resource]) -> str:
        """Identify a query, whether it refers to its resource by name or by ID."""
        reference, name, args, *_ = operation
        if type(reference) is list:
            reference = reference[0]
        elif reference in resources:
            reference = resources[reference].name
        return repr((identity, reference, name, args))

    def add(self, key: str, sender: object, error: CommandError, now: float) -> None:
        """Remember the error of an interrupted query, without its traceback."""
        self.errors[key] = sender, type(error)(str(error))
        self._expires_at = now + RESEND_S

    def check(self, key: str, sender: object, now: float) -> None:
        """Raise the query's earlier error, unless this sender has received that already."""
        if now >= self._expires_at:
            self.errors.clear()
        elif key in self.errors:
            first_sender, error = self.errors[key]
            if sender != first_sender:
                raise error.with_traceback(None)
            del self.errors[key]


def is_interrupted(error: BaseException) -> bool:
    """Return whether a query timed out, in its own code or in a constructor or argument check."""
    cause = error.__cause__ or error.__context__
    if isinstance(cause, CommandError):  # `Resource.refusal` has replaced the original error
        cause = cause.__cause__
    return isinstance(cause, MachineTimeout)
