"""Answers on their way into one RESULTS or READ_RESULTS frame, which so never grows too large.

Pure: no I/O, no clock, no randomness. Used by `core/replica/serving/session_delivery.py` for
commands and by `core/replica/serving/read_queue.py` for reads.
"""

from __future__ import annotations

from collections.abc import Sequence

from folkmoot.core.errors import AnswerTooLarge, UsageError
from folkmoot.core.protocol.client_frames import NIL, FrameType, answers_frame, error_fields
from folkmoot.transport.codec import pack, pack_checked

FRAME_BYTES = 256 << 10
"""A frame of answers or events takes no more in once it has this: one answer always fits."""
ANSWER_BYTES_MAX = 16 << 20
"""One answer. A larger one is replaced by AnswerTooLarge: it would hold up the whole server."""
SLOT_BYTES = 16
"""What even the smallest answer counts, so that a frame is bounded work, too."""


class AnswerFrame:
    """The answers of one frame, in order.

    - There are as many `values` as answers; beside an error stands a nil.
    - Who gathers them stops at FRAME_BYTES, so only the last may be too large.
    """

    __slots__ = ("errors", "values")

    def __init__(self) -> None:
        self.values: list[bytes] = []
        """Each packed by itself."""
        self.errors: list[bytes] = []

    def add(self, value: object) -> int:
        """Take an answer, which is known to be plain data; return what it counts."""
        data = pack_checked(value)
        self.values.append(data)
        return SLOT_BYTES + len(data)

    def fail(self, fields: Sequence[object]) -> int:
        """Take an error as an answer, [code, message, data]; return what it counts."""
        offset = len(self.values)
        try:
            data = pack((((offset, *fields),),))[2:]  # as deep as it is in the frame
        except UsageError as error:
            code, message = fields[0], f"an error whose text or data cannot be sent: {error}"
            data = pack((offset, code, message, None))
        if len(data) > ANSWER_BYTES_MAX:
            data = pack((offset, *error_fields(_too_large(len(data)))))
        self.values.append(NIL)
        self.errors.append(data)
        return SLOT_BYTES + len(data)

    def encode(self, frame_type: FrameType, number: int, index: int) -> bytes:
        """Make the frame; `number` is the first sequence, or the request's."""
        if self.values and len(self.values[-1]) > ANSWER_BYTES_MAX:
            self.fail(error_fields(_too_large(len(self.values.pop()))))
        return answers_frame(frame_type, number, index, self.values, self.errors)


def _too_large(size_bytes: int) -> AnswerTooLarge:
    return AnswerTooLarge(
        f"the operation was done, but its answer has {size_bytes} bytes, and {ANSWER_BYTES_MAX} "
        "is the most that is sent: have the machine answer less, or page by page"
    )
