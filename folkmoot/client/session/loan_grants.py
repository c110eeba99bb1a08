"""A request for a grant that a thread sends on a borrowed session, and the event that grants it.

Pure: no I/O, no clock, no randomness. `loan.py` has the rules of a loan.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from folkmoot.client.session.loan import SIZE_BYTES, LentCommand, only_frame
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.protocol.codec import unpack


class LentClaim(LentCommand):
    """A command that requests a claim. If the claim has to wait, an event follows the result."""

    rest = b""
    """The data that came after the result. Unless it is empty or `accept_grant` accepts it, the
    borrower must not commit.
    """

    def accept(self, data: bytes) -> bool:
        """Decode the first frame of `data`, and return whether the command succeeded."""
        end = SIZE_BYTES + int.from_bytes(data[:SIZE_BYTES], "little")
        self.rest = data[end:]
        return LentCommand.accept(self, data[:end])

    def accept_grant(self, data: bytes, key: int) -> tuple[int, list[Any]] | None:
        """Return the event's index and payload, if `data` is exactly the session's next event and
        that grants the claim with this key. `progress` and `changes` then include the event.
        """
        match only_frame(data, FrameType.EVENTS):
            case [[[int(index), int(previous), [bytes(event)]]]]:
                chain = self._loan.events
            case _:
                return None
        try:
            decoded = unpack(event)
        except RemoteProtocolError:
            return None
        match decoded:
            case [self.resource_id, "grant", [found, int(), _, *_] as payload] if (
                found == key and previous <= chain.last < index
            ):
                commands, reads, seen_index, size_bytes, closes, considered = self.progress
                seen_index = max(seen_index, index)
                self.progress = commands, reads, seen_index, size_bytes, closes, considered
                self.changes = [*self.changes, partial(setattr, chain, "last", index)]
                return index, payload
        return None
