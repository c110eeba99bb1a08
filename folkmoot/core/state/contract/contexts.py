"""The interfaces through which a state machine reads its entry and causes effects.

Pure: no I/O, no clock, no randomness. Servers and `MachineHarness` each implement them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from folkmoot.core.public_names import publish
from folkmoot.core.state.contract.built_in_context import BuiltInContext


class QueryContext(Protocol):
    """The context of a query. `index` and `time` are those of the last applied entry."""

    index: int
    time: int
    session: int

    def client_name(self, session: int) -> str:
        """Return a session's client name, or an empty string if the session has ended.

        Args:
            session: The session ID.
        """
        ...

    def lives(self, session: int, request: int = 0) -> bool:
        """Return whether a session is alive and still wants a request fulfilled.

        Check this before granting anything, because `session_ended()` can run in a later batch.

        Args:
            session: The session ID.
            request: A waiting request, or 0. It is no longer wanted once another request of the
                same `wait_any()` call has been fulfilled.
        """
        ...


class Context(QueryContext, BuiltInContext, Protocol):
    """The context of a command, a deadline or the end of a session.

    `index` is the entry's log index. It increases strictly over the cluster's lifetime, so it can
    serve as a version or token.

    `time` is log time in milliseconds, the only clock that a machine may use. It never decreases,
    and pauses while there is no leader.

    `session` is the session that issued the command, or 0 outside a command.
    """

    @property
    def version(self) -> int:
        """The machine's `type_version` that all members support as of this entry.

        Gate every change in behaviour on it: `if context.version >= 2: ...`.
        """
        ...

    @property
    def epoch(self) -> int:
        """The number of times that the cluster was restored or recovered.

        After an increase, acknowledged commands may have been lost. `index` is beyond all of them.
        """
        ...

    def accept(self) -> None:
        """Declare that the command has passed validation and is about to change state.

        Call it once, after the last possible `CommandError` and before the first change.
        Transactions use it to try a command without applying it. A command that returns without
        calling it aborts the transaction.
        """
        ...

    def worked(self, count: int) -> None:
        """Report expensive work, so that the server can defer other work to the next batch.

        Args:
            count: Number of items that this call processed.
        """
        ...

    def note(
        self, what: str, session: int, token: int = 0, waited_ms: int = 0, why: str = ""
    ) -> None:
        """Record an event for `folkmoot explain`. Notes are not part of the replicated state.

        More than 500 characters in `what` and `why` together break the resource. Truncate text that
        comes from a client.

        Args:
            what: A word or two, such as `"granted"`.
            session: The affected session, or 0.
            token: The fencing token, if any.
            waited_ms: How long the request waited, in milliseconds.
            why: The reason for the event.
        """
        ...

    def is_overdue(self, session: int) -> bool:
        """Return whether a session's client may be dead.

        This is true after half a session timeout of silence, and for one timeout after an election
        that the session lived through. It is always true for a session that has ended, and never
        for a live lease.

        Args:
            session: The session ID.
        """
        ...

    def fulfilled(self, session: int, request: int) -> None:
        """Mark a request as fulfilled, which cancels the others in its `wait_any()` call.

        Args:
            session: The session ID.
            request: The request number that the client chose.
        """
        ...

    def publish(
        self,
        sessions: int | Iterable[int],
        kind: str,
        payload: object = None,
        *,
        keep: bool = False,
    ) -> None:
        """Send an event to one or more sessions.

        If a session reads too slowly, a `"resync"` replaces its events and `cut_subscriptions()` is
        called after the entry. Beyond 200,000 events in a batch, the rest are dropped and every
        session that has the resource open gets `"resync"`.

        A watch receives the kinds listed in its `changes`. For direct access, pass
        `resource.listen` an object with `on_event(index, kind, payload)` and
        `on_state(state, cause)`. These callbacks must not block or raise, and such a client must
        subscribe again after losing its session.

        Args:
            sessions: The recipients, in order. Ended sessions are skipped.
            kind: The event's name. Avoid `"resync"`, `"deleted"` and `"broken"`, because listeners
                also receive the server's events under these.
            payload: Plain data, encoded once for all recipients.
            keep: Never drop the event, as needed for grants. A session that cannot accept it is
                ended.
        """
        ...

    def set_deadline(self, key: str, time: int) -> None:
        """Schedule `on_deadline(context, key)`, replacing any deadline with that key.

        Deadlines fire in order, between entries. If thousands are due at once, some fire a few
        entries later.

        Args:
            key: The deadline's key.
            time: The log time, in milliseconds.
        """
        ...

    def postpone_deadline(self, key: str, milliseconds: int) -> None:
        """Move a deadline later, if it exists.

        Args:
            key: The deadline's key.
            milliseconds: The log time to add.
        """
        ...

    def clear_deadline(self, key: str) -> None:
        """Cancel a deadline, if it exists.

        Args:
            key: The deadline's key.
        """
        ...

    def clear_deadlines(self) -> None:
        """Cancel all of the machine's deadlines. Much faster than cancelling each one."""
        ...

    def retain(self, count: int = 1) -> None:
        """Declare that this entry owns items that must survive compaction.

        Call it at most once, only from a command, and only with `Retention.ENTRIES`.

        Args:
            count: Number of items. Their ordinals run from 0 to `count - 1`.
        """
        ...

    def restate(self, name: str, *args: object) -> None:
        """Retain this entry as a different command. Call it after `retain()`.

        Use it when the effect depends on earlier state: retain an increment as a `set` of the sum.
        `restore_item()` and `trim()` receive the replacement. Keep it about as small as the
        original, because compaction estimates its memory and disk needs from the log's size.

        Args:
            name: The command's name.
            *args: The command's arguments.
        """
        ...

    def supersede(self, index: int, ordinal: int = 0) -> None:
        """Declare that a retained item no longer exists.

        Call it once per item. Superseding an item that the resource does not own breaks the
        resource.

        Args:
            index: The log index of the entry that owns the item.
            ordinal: The item's ordinal within that entry.
        """
        ...

    def supersede_all(self, indexes: Iterable[int], parts: Iterable[tuple[int, int]] = ()) -> None:
        """Supersede many items at once.

        Args:
            indexes: The entries whose item 0 is superseded.
            parts: `(index, ordinal)` pairs for other items.
        """
        ...


class RestoreContext(Protocol):
    """The context of `restore_item()`, with the original entry's `index`, `time` and `session`."""

    index: int
    time: int
    session: int

    def set_deadline(self, key: str, time: int) -> None:
        """Restore the item's deadline.

        Args:
            key: The deadline's key.
            time: The log time, in milliseconds.
        """
        ...


publish(globals())
