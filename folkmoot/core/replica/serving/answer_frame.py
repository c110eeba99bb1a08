"""Builds RESULTS and READ_RESULTS frames of bounded size.

Pure: no I/O, no clock, no randomness. Used by `core/replica/serving/session_delivery.py` for
commands and by `core/replica/serving/read_queue.py` for reads.
"""

from __future__ import annotations

from collections.abc import Sequence

from folkmoot.core.errors import AnswerTooLarge, UsageError
from folkmoot.core.protocol.client_frames import NIL, FrameType, answers_frame, error_fields
from folkmoot.core.protocol.codec import pack, pack_checked

FRAME_BYTES = 256 << 10
"""No more results or events are added to a frame once it reaches this size. A frame always takes at
least one result, even if that is larger.
"""
ANSWER_BYTES_MAX = 16 << 20
"""The maximum size of one result. A larger one would stall the server, and becomes AnswerTooLarge.
"""
SLOT_BYTES = 16
"""The overhead charged per result, so that FRAME_BYTES also bounds the number of tiny results."""


class AnswerFrame:
    """The results of one frame, in order.

    - `values` has one item per result. The item for an error is nil.
    - The caller stops adding at FRAME_BYTES, so only the last value can be oversized.
    """

    __slots__ = ("errors", "values")

    def __init__(self) -> None:
        self.values: list[bytes] = []
        """The results, each encoded separately."""
        self.errors: list[bytes] = []

    def add(self, value: object) -> int:
        """Add a result, which must be plain data. Return its cost towards FRAME_BYTES."""
        data = pack_checked(value)
        self.values.append(data)
        return SLOT_BYTES + len(data)

    def fail(self, fields: Sequence[object]) -> int:
        """Add an error, given as [code, message, data]. Return its cost towards FRAME_BYTES."""
        offset = len(self.values)
        try:
            # Encode the error at its depth in the frame, so that the nesting limit applies.
            data = pack((((offset, *fields),),))[2:]
        except UsageError as error:
            code, message = (
                fields[0],
                f"the operation failed, but its error's text or data cannot be sent: {error}",
            )
            data = pack((offset, code, message, None))
        if len(data) > ANSWER_BYTES_MAX:
            data = pack((offset, *error_fields(_too_large(len(data)))))
        self.values.append(NIL)
        self.errors.append(data)
        return SLOT_BYTES + len(data)

    def encode(self, frame_type: FrameType, number: int, index: int) -> bytes:
        """Encode the frame. `number` is the first sequence number, or the request ID of a read."""
        if self.values and len(self.values[-1]) > ANSWER_BYTES_MAX:
            self.fail(error_fields(_too_large(len(self.values.pop()))))
        return answers_frame(frame_type, number, index, self.values, self.errors)


def _too_large(size_bytes: int) -> AnswerTooLarge:
    return AnswerTooLarge(
        f"the operation was done, but its result has {size_bytes} bytes, and the limit is "
        f"{ANSWER_BYTES_MAX}: request less at a time, or make the machine return pages"
    )
