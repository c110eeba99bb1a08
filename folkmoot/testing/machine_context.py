"""Restricts `MachineHarness` to the members that a server gives a machine in each kind of call."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from folkmoot.core.errors import UsageError
from folkmoot.core.state.applying.context import ListingContext, MachineContext
from folkmoot.core.state.applying.context_checks import STALE_CONTEXT

IN_ENTRY = frozenset(name for name in dir(MachineContext) if name[0] != "_")
IN_QUERY = frozenset(name for name in dir(ListingContext) if name[0] != "_")
_READ_ONLY = IN_QUERY | {
    "accept",
    "epoch",
    "is_overdue",
    "folkmoot_attempt",
    "folkmoot_level",
    "folkmoot_until",
}
_IN_TRIAL = _READ_ONLY | {
    *("version", "worked"),
    "folkmoot_provisional",
}
"""The context members that a command can use in a transaction's dry run, before `accept()`."""


class Contexts:
    """Creates the contexts of one harness, and tracks whether an entry is being applied."""

    def __init__(self, harness: object) -> None:
        self._harness = harness
        self._usable = _READ_ONLY

    def query(self) -> Any:
        """Return the context of a query."""
        return _View(self, IN_QUERY)

    @contextmanager
    def entry(self, *, is_trial: bool = False) -> Iterator[Any]:
        """Yield the context of a command or hook. It is read-only outside such a block."""
        self._usable = _IN_TRIAL if is_trial else IN_ENTRY
        try:
            yield _View(self, IN_ENTRY)
        finally:
            self._usable = _READ_ONLY

    def member(self, name: str) -> Any:
        """Return a member of the harness, if a machine may use it now."""
        if name in self._usable:
            return getattr(self._harness, name)
        if self._usable is _IN_TRIAL:
            raise UsageError(f"context.{name}() fails in a transaction: call accept() before it")
        raise UsageError(STALE_CONTEXT)


class _View:
    """The context object that a machine receives, which forwards permitted calls to the harness.

    As on a server, assigning to one of its fields affects only the current call.
    """

    __slots__ = ("_contexts", "_members", "index", "session", "time")

    def __init__(self, contexts: Contexts, members: frozenset[str]) -> None:
        self._contexts = contexts
        self._members = members
        self.index, self.session, self.time = map(contexts.member, ("index", "session", "time"))

    def __getattr__(self, name: str) -> Any:
        if name[0] != "_" and name in self._members:
            return self._contexts.member(name)
        if name in IN_ENTRY:
            raise AttributeError(f"a query cannot use context.{name}: use it in a command")
        raise AttributeError(f"a context has no attribute {name!r}: see help(folkmoot.Context)")
