"""What a client knows about one resource's codec record.

Pure: no I/O, no clock, no randomness.

The cluster records the codec of a resource's values. A write may carry a *codec claim*, which names
the codec that it used, so that the servers can check or record it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.codec_record import DEFAULT_CODEC, followed


class Encoding(NamedTuple):
    """How the values in a command's arguments were encoded."""

    codec: str
    """Empty for raw bytes, which say nothing about their codec."""
    convert: Callable[[tuple[Any, ...], str], tuple[Any, ...]] | None
    """Returns the arguments in another codec. None if the codec was explicit."""


class CodecSupport:
    """Whether the connected server accepts codec claims. A client's targets share one instance."""

    is_supported = False


class CodecState:
    """The client's view of a resource's codec, shared by all proxies of the resource's handle."""

    followed = DEFAULT_CODEC
    """The codec of proxies that were not given one."""
    record = ""
    """The record as last seen. Empty if there is none."""
    unchecked = ""
    """An explicit codec that encoded a value, to compare with the record after the write."""
    index = 0
    """The log index at which the record was last seen."""
    hint = ""
    """The codec that an earlier handle of this name used. Cleared once the record is seen."""
    declared = ""
    """The explicit codec of the latest proxy. Opening an empty resource records it."""
    is_settled = False
    """Whether writes need no claim: nothing is left to record, and changes arrive as events."""
    pending: Encoding | None = None
    """Set when a value is encoded while `is_settled` is false. The next operation consumes it."""
    predecessors: tuple[CodecState, ...] = ()
    """The codec states of deleted resources whose readers have moved to this resource."""

    @property
    def likely(self) -> str:
        """The best guess at the resource's codec."""
        return self.hint or self.followed

    def succeed(self, deleted: CodecState) -> None:
        """Make the proxies of a deleted resource decode with this one's codec."""
        self.predecessors = (*dict.fromkeys((*self.predecessors, deleted, *deleted.predecessors)),)
        self._update_predecessors()

    def _update_predecessors(self) -> None:
        for state in self.predecessors:
            state.followed = self.followed

    def learn(self, record: object, index: int) -> None:
        """Note the record as of a log index."""
        if type(record) is not str:
            raise RemoteProtocolError(f"a codec record must be a string, not {record!r:.40}")
        vars(self).update(self.changes_for(record, index))
        self._update_predecessors()

    def changes_for(self, record: str, index: int) -> dict[str, object]:
        """Return the attributes that `learn` sets. Safe from any thread."""
        if index < self.index:
            return {}
        return {"followed": followed(record), "record": record, "index": index, "hint": ""}
