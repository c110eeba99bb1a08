"""The resources that a client's operations name: by name until the id is known, then by id.

Pure: no I/O, no clock, no randomness. Driven by `core/session/session.py`.

A TARGET is one holder's resource. Its first command names it by name, type and configuration, which
opens it for the session; the answer tells the id. When the session ends the id is forgotten, and
the next command opens the resource again.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any

from folkmoot.core.errors import TooLarge, UsageError
from folkmoot.core.protocol.client_frames import DIRECTORY, pack_resource
from folkmoot.core.protocol.codec_record import (
    CODEC_KEY,
    DEFAULT_CODEC,
    TYPES_WITH_CODEC,
    CodecClaim,
)
from folkmoot.core.session.codec_state import CodecState
from folkmoot.core.types import integer

CODEC_HINTS_MAX = 1024
"""The number of dropped resources whose codec is remembered."""
_CLAIM_BYTES_MAX = 64


def check_name(name: object, bytes_max: int) -> None:
    """Raise UsageError unless it is text, TooLarge where it is too long."""
    if not isinstance(name, str) or not name:
        raise UsageError(f"a resource's name is {name!r}: it must be a non-empty string")
    size_bytes = len(name.encode(errors="replace"))
    if size_bytes > bytes_max:
        text = f"the name {name[:40]!r}... has {size_bytes} bytes"
        raise TooLarge(f"{text}; {bytes_max} are allowed (name_bytes_max)")


class Target:
    """A resource as operations name it.

    - Operations name the `id` while it is `known`. It is forgotten with its session.
    - Once it `is_left` it is never `known` again; it still learns its `id`, to get its events.
    - `deleted` is for ever: the resource of that id is gone, and its name may mean another one.
    """

    __slots__ = (
        "_heads",
        "by_name",
        "codec",
        "config",
        "deleted",
        "head_bytes_max",
        "id",
        "is_left",
        "is_refused",
        "known",
        "name",
        "named_by",
        "note",
        "owner",
        "type_name",
        "type_version",
    )

    def __init__(self, name: str, type_name: str, type_version: int, config: Mapping[str, Any]):
        self.name = name
        self.type_name = type_name
        self.id = 0
        self.known = False
        self.deleted = False
        self.is_left = False
        """The session may have left the resource, so the id is not relied on any more."""
        self.named_by = 0
        """The number of the latest request that was sent by name, and so may create it."""
        self.is_refused = False
        """Its last operation by name was refused: nothing was made with this configuration."""
        self.note = ""
        """How the configuration differs from what the resource was created with; empty: it does
        not.
        """
        self.owner: Any = None
        """Whatever the driver keeps here to find its own object again."""
        self.codec = CodecState()
        self.configure(type_version, config)

    def configure(self, type_version: int, config: Mapping[str, Any]) -> None:
        """Say what it is to be made with, if it does not exist."""
        self.type_version = type_version
        self.config = dict(config)
        self.by_name = [self.name, self.type_name, type_version, self.config]
        self._heads: tuple[bytes, bytes] | None = self._make_heads(self._reference())
        """What stands before its operations; None: to be made."""
        self.head_bytes_max = len(self._heads[0])
        """How long that is at most: by name."""
        if self.type_name in TYPES_WITH_CODEC:
            self.head_bytes_max += _CLAIM_BYTES_MAX
        self.is_refused = False

    def support_codecs(self, is_supported: bool) -> None:
        """Note whether the connected server accepts codec claims."""
        if self.type_name in TYPES_WITH_CODEC:
            self.codec.is_supported, self._heads = is_supported, None

    def declare_codec(self, name: str) -> None:
        """Note a proxy's explicit codec."""
        if name != self.codec.declared:
            self.codec.declared, self._heads = name, None

    def learn(self, resource_id: int) -> None:
        """From now on operations name the id."""
        self.id = resource_id
        self.known, self.is_refused = not self.is_left, False
        self._heads = None

    def leave(self) -> None:
        """From now on operations name the name: what is idle is removed when its last session
        leaves, and the id would then say that somebody had deleted it.
        """
        self.is_left, self.known, self._heads = True, False, None
        self.codec.is_settled = False

    def forget(self) -> None:
        """The session that learned the id has ended: the next operation opens it anew, by name."""
        if self.name:
            self.known = self.codec.is_settled = False
            self.id = 0
            self._heads = None  # of thousands, when their session ends

    def head(self, *, fenced: bool) -> bytes:
        """What stands before a packed operation in its array."""
        if self._heads is None:
            self._heads = self._make_heads(self.id if self.known else self._reference())
        return self._heads[fenced]

    def head_by_name(self, claim: CodecClaim | None = None, *, fenced: bool = False) -> bytes:
        """The head of an operation that must not rely on the id."""
        return pack_resource(self._reference(claim), fenced=fenced)

    def head_with_claim(self, claim: CodecClaim, *, fenced: bool) -> tuple[bytes, bool]:
        """Return the head of a command that has a codec claim, and whether it is by name."""
        codec = self.codec
        holds = codec.is_settled and (not claim.follows or claim.codec == codec.followed)
        if holds or not codec.is_supported:
            return self.head(fenced=fenced), not self.known
        claim = claim._replace(resource_id=self.id if self.known else 0)
        return self.head_by_name(claim, fenced=fenced), True

    def _reference(self, claim: CodecClaim | None = None) -> object:
        """Return `by_name`, with a claim if the server accepts one."""
        if not self.codec.is_supported:
            return self.by_name
        if claim is None and self.codec.declared:
            claim = CodecClaim(self.codec.declared)
        return [*self.by_name[:3], {**self.config, CODEC_KEY: None if claim is None else [*claim]}]

    @staticmethod
    def _make_heads(named: object) -> tuple[bytes, bytes]:
        """Raises UsageError for what is no plain data."""
        return pack_resource(named), pack_resource(named, fenced=True)

    def __repr__(self) -> str:
        known_id = f" {self.id}" if self.known else ""
        return f"<{self.type_name} {self.name!r}{known_id}>"


class Targets:
    """All targets that have a holder.

    - Per name and type the newest target is known here; older ones go on, but are never closed.
    - `_by_id` holds those that the present session has opened. One that was deleted, and made anew
      by its target, stays until its last event has come.
    - `_open` have no holder any more, and the present session owned something in them when they
      were to be closed. They are closed later, one with each that is dropped.
    """

    def __init__(self) -> None:
        self.directory = Target("", "directory", 1, {})
        """The directory itself, which is always there."""
        self.directory.learn(DIRECTORY)
        self._by_name: dict[tuple[str, str], Target] = {}
        self._by_id: dict[int, Target] = {}
        self._open: dict[int, Target] = {}
        self._supports_codecs = False
        self._codec_hints: dict[str, str] = {}

    def support_codecs(self, is_supported: bool) -> None:
        """Note whether the connected server accepts codec claims."""
        if is_supported != self._supports_codecs:
            self._supports_codecs = is_supported
            for target in self._by_name.values():
                target.support_codecs(is_supported)

    def make(self, name: str, type_name: str, version: int, config: Mapping[str, object]) -> Target:
        """Make a target for a new holder. Raises UsageError for what names no type."""
        if type(type_name) is not str:
            raise UsageError(f"{name!r} is of type {type_name!r}: a type is called by its name")
        integer(version, "type_version", 1)
        target = Target(name, type_name, version, config)
        if self._supports_codecs and type_name in TYPES_WITH_CODEC:
            target.support_codecs(True)
            if earlier := self._by_name.get((name, type_name)):
                self._remember_codec(earlier)
            target.codec.hint = self._codec_hints.pop(name, "")
        self._by_name[name, type_name] = target
        return target

    def of(self, resource_id: int) -> Target | None:
        """Find whose events those of this resource are."""
        return self._by_id.get(resource_id)

    def learned(self, target: Target) -> None:
        """The session has opened the target's resource."""
        self._by_id[target.id] = target

    def deleted(self, resource_id: int, target: Target) -> None:
        """The resource is gone: this was its last event. Where the target has made another one in
        its place before it heard of that, it goes on with that.
        """
        del self._by_id[resource_id]
        target.deleted = target.deleted or target.id == resource_id

    def drop(self, target: Target) -> bool:
        """The target has no holder any more; tell whether its resource is to be closed.

        It is not where a newer target names the same resource: closing it would take it from that.
        """
        if self._by_id.get(target.id) is target:
            del self._by_id[target.id]
        key = (target.name, target.type_name)
        if self._by_name.get(key) is not target:
            return False
        del self._by_name[key]
        if target.codec.is_supported:
            self._remember_codec(target)
        return target.known and not target.deleted

    def _remember_codec(self, target: Target) -> None:
        """Save a program that creates a proxy for each call a rejected write each time."""
        hints, codec = self._codec_hints, target.codec.hint or target.codec.followed
        if codec != DEFAULT_CODEC:
            hints[target.name] = codec
            if len(hints) > CODEC_HINTS_MAX:
                del hints[next(iter(hints))]

    def stays_open(self, target: Target) -> None:
        """The resource of a target that was dropped could not be closed yet."""
        self._open[target.id] = target

    def take_open(self) -> Target | None:
        """Return the next of them that is to be closed, unless it is in use again."""
        if not self._open:
            return None
        target = self._open.pop(next(iter(self._open)))
        if (target.name, target.type_name) not in self._by_name:
            return target
        self._open[target.id] = target
        return None

    def leave_all_but(self, resource_ids: Container[int]) -> None:
        """The session is about to leave all other resources, and goes on."""
        for target in self._by_name.values():
            if target.id not in resource_ids:
                target.leave()

    def session_ended(self) -> None:
        """Whatever was opened is to be opened again."""
        self._open.clear()
        for target in self._by_id.values():
            target.forget()
        self._by_id.clear()
