"""The members of `Context` that only the built-in machines use.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol


class BuiltInContext(Protocol):
    """The private base of `Context`. Its members can change in any release."""

    @property
    def folkmoot_attempt(self) -> int | None:
        """`None`, unless the command acts for a lease.

        A lease can repeat a request. The attempt is then a number that identifies one call, so that
        a caller that gives up cannot withdraw a grant on which another call relies. 0 means that
        the command is unconditional.
        """
        ...

    @property
    def folkmoot_until(self) -> int:
        """0, unless the command's transaction uses this resource more than once. It is then the
        index of the last of those commands.
        """
        ...

    @property
    def folkmoot_level(self) -> int:
        """The active feature level."""
        ...

    def folkmoot_carries(self, name: str) -> bool:
        """Return whether the current command's proxy was given a limit.

        Args:
            name: The setting's name.
        """
        ...

    def folkmoot_override(self, *names: str) -> None:
        """Keep arguments from changing the present settings.

        Args:
            *names: The settings that an operator has just set.
        """
        ...

    def folkmoot_end_overrides(self) -> dict[str, Any]:
        """Undo `folkmoot_override()`, and return the arguments."""
        ...

    def folkmoot_was_released(self, session: int) -> bool:
        """Return whether an ended session is a lease that its holder revoked.

        Args:
            session: The session ID.
        """
        ...

    def folkmoot_watch_silence(self, session: int) -> bool:
        """Have `folkmoot_session_silent()` called if a session with the process lifetime is silent
        for its timeout.

        Args:
            session: The session ID.

        Returns:
            Whether the machine must call that hook itself, because the session is silent and has
            already ended.
        """
        ...

    def folkmoot_publish_all(
        self, sessions: Sequence[int], kind: str, payloads: Sequence[object]
    ) -> None:
        """Publish several events of one kind.

        Args:
            sessions: The recipients, each once.
            kind: The events' name.
            payloads: Plain data for each event. There must be at least one.
        """
        ...

    def folkmoot_note_deletion(self, operation: str, count: int, batch_size: int = 0) -> None:
        """Record a bulk deletion for `explain` and the audit log.

        Args:
            operation: The operation's name. It must contain no key or key prefix.
            count: The number of deleted entries. Nothing is recorded for 0.
            batch_size: The count after which a client repeats the command to delete the rest, or 0.
        """
        ...

    def folkmoot_track_record(self) -> None:
        """Announce that the machine is about to set `has_record`."""
        ...
