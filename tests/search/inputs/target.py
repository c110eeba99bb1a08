"""What a fuzz target is, and what each input to one must satisfy. Nothing here needs atheris."""

from __future__ import annotations

import importlib
import tracemalloc
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

import attrs
import msgpack

MEMORY_FACTOR = 80
MEMORY_BASE_BYTES = 256 << 10
"""A decoder may allocate this much, plus MEMORY_FACTOR times the size of its input."""

Reader = Callable[[bytes], object]
Seeds = Callable[[], Iterable[bytes]]


class Unusable(Exception):
    """The input does not have the outline that its target needs, so no product code has run."""


@attrs.frozen
class Target:
    """One way in for foreign bytes."""

    read: Reader
    seeds: Seeds
    """Makes valid inputs, with the real encoders."""
    errors: tuple[type[Exception], ...]
    """What the code declares that it raises. Any other exception is a finding."""
    has_state: bool = False
    """It builds a server or a client, whose memory is not in proportion to the input."""

    def check(self, data: bytes) -> bool:
        """Return whether the input was accepted. Whatever this raises is a finding."""
        if self.has_state:
            return self._accepts(data)
        allowed_bytes = MEMORY_BASE_BYTES + MEMORY_FACTOR * len(data)
        is_accepted, peak_bytes = self._measure(data)
        if peak_bytes > allowed_bytes:  # the first call may have imported something
            _, peak_bytes = self._measure(data)
        assert peak_bytes <= allowed_bytes, f"{len(data)} bytes took {peak_bytes} of memory"
        return is_accepted

    def _measure(self, data: bytes) -> tuple[bool, int]:
        tracemalloc.start()
        try:
            return self._accepts(data), tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    def _accepts(self, data: bytes) -> bool:
        declared: tuple[type[Exception], ...] = (Unusable, *self.errors)
        try:
            self.read(data)
        except declared:
            return False
        return True


_TARGETS: dict[str, Target] = {}


def target(
    seeds: Seeds, *errors: type[Exception], has_state: bool = False
) -> Callable[[Reader], Reader]:
    """Register a function as a target, under its own name."""

    def register(read: Reader) -> Reader:
        _TARGETS[read.__name__] = Target(read, seeds, errors, has_state)
        return read

    return register


def load_targets() -> dict[str, Target]:
    """Import the targets, and with them the product: the fuzzer instruments it meanwhile."""
    for module in ("wire", "disk", "text", "conversations"):
        importlib.import_module(f"tests.search.inputs.{module}")
    return _TARGETS


def constant_checksums() -> AbstractContextManager[object]:
    """Give all data the same CRC, so that changed bytes reach the code behind the checksums.

    This does what repairing them would, and needs no second parser for the chains of checksums
    that run from batches through records and segments into the manifest.
    """
    return mock.patch("zlib.crc32", lambda *_: 0xC5C5C5C5)  # noqa: PT008 - a Mock keeps calls


def rows(data: bytes, *kinds: type) -> list[Any]:
    """Split an input of several parts: a msgpack list of rows with fields of these types."""
    try:
        found = msgpack.unpackb(data)
        if type(found) is list and all(tuple(map(type, row)) == kinds for row in found):
            return found
    except (ValueError, TypeError) as error:
        raise Unusable from error
    raise Unusable
