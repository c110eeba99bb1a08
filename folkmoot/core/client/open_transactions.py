"""Notices writes that are made directly inside a `transaction()` block.

Such a write looks atomic, but is applied at once and stays if the block fails. It is reported in
the log, because `warnings.warn` would stop programs that treat warnings as errors.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from weakref import ref

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics import loggers
from folkmoot.core.runtime.backend import caller
from folkmoot.core.session.resources import Target


@lazy_attrs.define(eq=False)
class TransactionBlock:
    """The state of one `with transaction()` block. `OpenTransactions` refers to it weakly, so an
    abandoned transaction stops counting as open when it is garbage collected.
    """

    has_direct_write: bool = False


class OpenTransactions(dict[ref[TransactionBlock], ref[object]]):
    """One client's open transaction blocks, each with the task or thread that entered it.

    The task is held weakly too, because the traceback of a failed task keeps its blocks alive.
    """

    def __init__(self) -> None:
        super().__init__()
        self._reported: set[tuple[str, str]] = set()

    def enter(self, block: TransactionBlock) -> None:
        """Record that the calling task or thread has entered a transaction block."""
        self[ref(block, lambda key: self.pop(key, None))] = ref(caller())

    def leave(self, block: TransactionBlock) -> None:
        """Record that a transaction block has ended. Idempotent."""
        self.pop(ref(block), None)

    @contextmanager
    def unwatched(self) -> Iterator[None]:
        """Suspend the caller's warnings about direct writes inside a transaction block. Used for
        writes that the library itself makes.
        """
        blocks = self._enclosing()
        for block in blocks:
            self.leave(block)
        try:
            yield
        finally:
            for block in blocks:
                self.enter(block)

    def note_write(self, target: Target, operation: object) -> None:
        """Log a warning if the caller makes this direct write inside a transaction block. It is
        logged once for each pair of resource type and operation.
        """
        kind, name = target.type_name, target.name
        operation_name = str(getattr(operation, "__name__", operation))
        self._warn(
            (kind, operation_name),
            f"a direct write to {kind} {name!r} ({operation_name}) inside a transaction block is "
            "applied at once, and stays if the transaction fails: pass the method to t.do(), as in "
            "t.do(counter.add, 1), or call it outside the block",
        )

    def note_commit(self) -> None:
        """Warn, once, if the caller commits a transaction inside the block of another."""
        self._warn(
            ("transaction", "commit"),
            "a transaction inside another transaction's block commits on its own, and stays if the "
            "outer one fails: add its operations to the outer one, or move it outside the block",
        )

    def _warn(self, subject: tuple[str, str], text: str) -> None:
        blocks = self._enclosing()
        for block in blocks:
            block.has_direct_write = True
        if blocks and subject not in self._reported:
            self._reported.add(subject)
            loggers.client.warning("%s", text, extra={"folkmoot_event": "direct_write"})

    def _enclosing(self) -> list[TransactionBlock]:
        me = caller()
        return [block for key, owner in self.copy().items() if owner() is me and (block := key())]
