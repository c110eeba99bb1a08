"""Servers that refuse commands as under overload, which real load seldom brings about."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from folkmoot.core.errors import Overloaded
from folkmoot.core.protocol.client_frames import commands_header
from folkmoot.core.replica.serving.command_gate import CommandGate


@contextmanager
def refusing(is_refused: Callable[[bytes], bool]) -> Iterator[None]:
    """Ask `is_refused` about each frame of commands that is the next of its session.

    Enter this before the servers start.
    """
    take = CommandGate.take

    def overloaded(gate: CommandGate, connection: Any, body: bytes, now: float) -> None:
        session, first, *_ = commands_header(body)
        is_own = session != 0 and session == connection.session_id
        if is_own and first == gate._outstanding.expected(session) and is_refused(body):
            gate._refuse(connection, first, Overloaded.code, "busy")
        else:
            take(gate, connection, body, now)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(CommandGate, "take", overloaded)
        yield


@contextmanager
def refusing_once(word: bytes) -> Iterator[None]:
    """Refuse the first frame that has this word in it; there has to be one."""
    left = [True]
    with refusing(lambda body: word in body and bool(left) and left.pop()):
        yield
    assert not left, f"no frame had {word!r} in it"
