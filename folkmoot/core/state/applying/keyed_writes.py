"""Decides whether a write with an idempotency key is applied, and records its results.

Pure: no I/O, no clock, no randomness. Called by `commands.py`. See `core/protocol/idempotency.py`.

A key's record is the request's fingerprint, followed by the encoded result of each command. The
commands of a copy are never run. Each fails with an error that carries its recorded result, so the
copy opens no resource, and works even if the resource has since been deleted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import BadCommand, CommandError
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.idempotency import (
    FINGERPRINT_BYTES,
    KEY_REUSED,
    RECORDED,
    REPLAYED,
    Mode,
)
from folkmoot.core.state.applying.fencing import check_scope
from folkmoot.core.state.applying.transactions import Answers

if TYPE_CHECKING:
    from folkmoot.core.state.applying.context import EntryContext
    from folkmoot.core.state.resources.directory import Directory
    from folkmoot.core.state.sessions.table import SessionTable

_GUARDS = (Mode.GUARD, Mode.UNDO)


class _Replayed(CommandError):
    code = REPLAYED


class _Recorded(CommandError):
    code = RECORDED


class _Reused(CommandError):
    code = KEY_REUSED


class KeyedWrites:
    """The steps before and after a write that follows a `folkmoot_once` marker."""

    def __init__(self, context: EntryContext, directory: Directory, sessions: SessionTable) -> None:
        self._context = context
        self._directory = directory
        self._sessions = sessions

    def instead(self, marker: list[Any], operations: Sequence[list[Any]]) -> Answers | None:
        """Return the answers of the marker and its commands, or None if they are to be applied."""
        count, nothing = len(operations), [None] * len(operations)
        try:
            results = self._recorded(marker, count)
        except CommandError as error:
            return Answers([None, *nothing], dict.fromkeys(range(1 + count), error))
        if results is None:
            return None
        errors: list[CommandError]
        if marker[2][-1] in _GUARDS:
            errors = [_Recorded("the key is recorded", results)] * count
        else:
            errors = [_Replayed("this was applied before", one) for one in results]
        return Answers([True, *nothing], dict(enumerate(errors, 1)))

    def record(
        self, marker: list[Any], operations: Sequence[list[Any]], answers: list[Any]
    ) -> None:
        """Record the answers of a write that has succeeded, if the marker asks for that."""
        _, key, fingerprint, ttl_ms, mode = marker[2]
        # The answer to a command by name is [resource ID, result, ...].
        results = [
            answer[1] if type(operation[0]) is list else answer
            for operation, answer in zip(operations, answers, strict=True)
        ]
        if mode == Mode.RECORD or (mode == Mode.RECORD_CHANGE and results[-1] is not None):
            context, sessions = self._context, self._sessions
            until_ms = context.time + sessions.leases.clock.offset_ms + ttl_ms
            sessions.keys.add(context.identity, key, fingerprint + pack(results), until_ms)

    def _recorded(self, marker: list[Any], found: int) -> list[Any] | None:
        """Return the key's recorded results, if any. Raise if the write must be refused."""
        context, keys = self._context, self._sessions.keys
        count, key, fingerprint, _, mode = marker[2]
        context.enter(self._directory.itself)
        if found < count:
            raise BadCommand(f"{marker[1]}: {found} commands follow, not {count}")
        if len(marker) == 4:
            check_scope(context, self._directory, marker)
        if mode == Mode.FENCE:
            return None
        if (record := keys.get(context.identity, key)) is None:
            if mode != Mode.UNDO:
                keys.check_room(context.identity)
            return None
        results: list[Any] = unpack(record[FINGERPRINT_BYTES:])
        if not record.startswith(fingerprint) or (mode not in _GUARDS and len(results) != count):
            raise _Reused("this idempotency key was used for another request")
        return results
