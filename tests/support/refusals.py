"""Make servers reject commands with `Overloaded`, which real load rarely causes."""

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
    """Reject a session's next expected COMMANDS frame whenever `is_refused(body)` is true.

    Enter this before the servers start.
    """
    admit = CommandGate.admit

    def overloaded(gate: CommandGate, connection: Any, body: bytes, now: float) -> Any:
        session, first, *_ = commands_header(body)
        is_own = session != 0 and session == connection.session_id
        if is_own and first == gate._outstanding.expected(session) and is_refused(body):
            gate._refuse(connection, first, Overloaded.code, "busy")
            return None
        return admit(gate, connection, body, now)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(CommandGate, "admit", overloaded)
        yield


@contextmanager
def refusing_once(word: bytes) -> Iterator[None]:
    """Reject the first COMMANDS frame that contains `word`, and fail if there was none."""
    left = [True]
    with refusing(lambda body: word in body and bool(left) and left.pop()):
        yield
    assert not left, f"no frame had {word!r} in it"
