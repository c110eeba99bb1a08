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
    """The codec's name. Empty if the values were passed as raw bytes, whose codec is unknown."""
    convert: Callable[[tuple[Any, ...], str], tuple[Any, ...]] | None
    """A function that re-encodes the arguments for a resource with a given codec. None if the
    application chose a codec explicitly, and the bytes do not depend on the resource's codec.
    """


class CodecSupport:
    """Whether a client's targets send codec claims, as they do from its first WELCOME on."""

    is_supported = False


class CodecState:
    """The client's view of a resource's codec, shared by all proxies of the resource's handle."""

    followed = DEFAULT_CODEC
    """The codec used by proxies without an explicit one. It is the codec that the cluster has
    recorded for the resource if that is built in, and otherwise the default.
    """
    record = ""
    """The name of the codec that the cluster has recorded for the resource, as last seen. Empty if
    none is recorded, or none has been seen.
    """
    unchecked = ""
    """The codec of a value being written, if it may differ from the resource's recorded codec.
    Otherwise empty. After the write, the client compares the two again, and warns if they differ.
    """
    index = 0
    """The log index as of which the client last learned the resource's recorded codec."""
    hint = ""
    """The codec that an earlier handle of this resource used. It serves as a guess, and is cleared
    once a server reports the recorded codec.
    """
    declared = ""
    """The codec most recently passed explicitly to a proxy of this resource. The cluster records it
    when the resource is opened, if the resource has neither values nor a recorded codec.
    """
    is_settled = False
    """Whether writes can omit the name of their codec.

    True once the cluster has no codec left to record, and the session has the resource open, so
    that any change of codec arrives as an event.
    """
    pending: Encoding | None = None
    """How the latest value was encoded, if `is_settled` was false then. The next command takes this
    to tell the servers its codec, and a read discards it.
    """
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
        """Store the codec name that the cluster had recorded at `index`, unless a newer one is
        known.
        """
        if type(record) is not str:
            raise RemoteProtocolError(f"a codec record must be a string, not {record!r:.40}")
        vars(self).update(self.changes_for(record, index))
        self._update_predecessors()

    def changes_for(self, record: str, index: int) -> dict[str, object]:
        """Return the attributes that `learn` sets. Safe from any thread."""
        if index < self.index:
            return {}
        return {"followed": followed(record), "record": record, "index": index, "hint": ""}
