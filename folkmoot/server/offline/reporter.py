"""The interface through which an offline operation reports its progress."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import AbstractContextManager
from typing import Protocol, TypeVar

T = TypeVar("T")


class Stage(Protocol):
    """The progress of one stage of an operation, such as verifying a backup."""

    def update(self, done: int) -> None:
        """Report the amount of work done so far."""

    def finish(self, steps: Generator[int, None, T]) -> T:
        """Pass each amount that `steps` yields to `update`, and return the generator's result."""


class Reporter(Protocol):
    """Receives progress and warnings. The command line's `Options` implements it."""

    def progress(self, what: str, total: int, unit: str = "bytes") -> AbstractContextManager[Stage]:
        """Begin a stage that lasts for the block. `total` is 0 if the amount is unknown."""

    def notice(self, text: str) -> None:
        """Report something that the operator should know, but that is not an error."""
