"""One session's answers and events on their way to its client, in log order.

Pure: no I/O, no clock, no randomness. Part of `core/replica/serving/connection.py`.

NOTHING IS QUEUED. Answers and events are in the replicated session until the client acknowledges
them, so a connection only remembers how far it has told them. A client that does not read costs
what its link holds, and what it has missed it gets when there is room, here or elsewhere.

THE ORDER ON THE WIRE IS THE ORDER OF DELIVERY. An event of index i leaves before the answer to any
command with an index above i, and after the answer to its own entry.
"""

from __future__ import annotations

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.client_frames import RESULTS, FrameType
from folkmoot.core.replica.serving.answer_frame import FRAME_BYTES, AnswerFrame
from folkmoot.core.replica.serving.corrections import Correction, corrected
from folkmoot.core.state.apply_results import Results
from folkmoot.core.state.sessions.table import Session
from folkmoot.transport.codec import pack_checked
from folkmoot.transport.frame import encode_frame


@lazy_attrs.define(eq=False)
class SessionDelivery:
    """The progress of delivery to one session.

    - `next_sequence` and `event_index` only rise, and all before them is on the wire, in order.
    """

    session: Session
    next_sequence: int
    """The first sequence whose answer has not been sent."""
    event_index: int
    """Index of the last event batch that was sent."""
    _corrections: dict[int, Correction] = attrs.field(factory=dict)
    """By sequence, for answers that have not been sent. The session's window bounds them."""

    def correct(self, sequence: int, correction: Correction) -> None:
        """Correct the answer of a rewritten command when it is sent."""
        if sequence >= self.next_sequence:
            self._corrections[sequence] = correction

    def next_frame(self) -> bytes | None:
        """Make the next frame; None when there is nothing to tell now."""
        session, last_index = self.session, None
        if session.events.last > self.event_index and not session.ended:
            first = session.index_of(self.next_sequence)
            batches = session.events.after(self.event_index, first, FRAME_BYTES)
            if batches:
                self.event_index = batches[-1][0]
                return encode_frame(FrameType.EVENTS, pack_checked((batches,)))
            last_index = session.events.next_index(self.event_index)
        results = session.kept_from(self.next_sequence, last_index)
        if results is None:
            return None
        if not self._corrections:
            return self._answers(results)
        frame = self._answers(corrected(results, self._corrections))
        for sequence in range(results.first_sequence, self.next_sequence):
            self._corrections.pop(sequence, None)
        return frame

    def _answers(self, results: Results) -> bytes:
        """Make a frame of as many of these answers as fit into one."""
        count = len(results.values)
        if results.size_bytes + count <= FRAME_BYTES:
            self.next_sequence = results.first_sequence + count
            fields = (results.first_sequence, results.index, results.values, results.errors)
            return encode_frame(RESULTS, pack_checked(fields))
        frame, size_bytes = AnswerFrame(), 0
        errors = {fields[0]: fields[1:] for fields in results.errors or ()}
        for offset, value in enumerate(results.values):
            if size_bytes >= FRAME_BYTES:
                break
            size_bytes += frame.fail(errors[offset]) if offset in errors else frame.add(value)
        taken = len(frame.values)
        self.next_sequence = results.first_sequence + taken
        index = results.index - (count - taken)
        return frame.encode(RESULTS, results.first_sequence, index)
