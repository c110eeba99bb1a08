"""Refuses writes that are made directly inside a `transaction()` block.

Such a write looks atomic, but would be applied at once, and stay if the transaction failed.

Code is inside a block if it has both the task or thread and the context that entered it. Neither
suffices: a new task inherits the context, and a pool's thread serves other requests, each in its
own context, while a generator is suspended in the block.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from weakref import ref

from folkmoot.client.session.resources import Target
from folkmoot.core.errors import UsageError
from folkmoot.runtime.backend import caller


class TransactionBlock:
    """The identity of one `with transaction()` block. It is referred to weakly, so an abandoned
    transaction stops counting as open when it is garbage collected.
    """

    def mark_context(self) -> None:
        """Record that the current context has entered this block."""
        _ENTERED.set((*(key for key in _ENTERED.get() if key() is not None), ref(self)))


_ENTERED: ContextVar[tuple[ref[TransactionBlock], ...]] = ContextVar("folkmoot_blocks", default=())
"""The blocks that this context has entered, of all clients. Some may have ended."""


class OpenTransactions(dict[ref[TransactionBlock], ref[object]]):
    """One client's open transaction blocks, each with the task or thread that entered it.

    The task is held weakly too, because the traceback of a failed task keeps its blocks alive.
    """

    def enter(self) -> TransactionBlock:
        """Open a block for the caller, or raise UsageError if it is inside another."""
        if self._enclosing() is not None:
            raise UsageError(
                "transactions do not nest: add these operations to the enclosing transaction, or "
                "move them outside its block"
            )
        block = TransactionBlock()
        self[ref(block, lambda key: self.pop(key, None))] = ref(caller())
        block.mark_context()
        return block

    def leave(self, block: TransactionBlock) -> None:
        """Record that a block has ended. Any thread may call this."""
        self.pop(ref(block), None)

    @contextmanager
    def allowing_writes(self) -> Iterator[None]:
        """Exempt writes that nobody would want undone, such as reserving IDs or a renewal."""
        key = self._enclosing() if self else None
        if key is None:
            yield
            return
        entered = _ENTERED.get()
        _ENTERED.set(tuple(one for one in entered if one != key))
        try:
            yield
        finally:
            _ENTERED.set(entered)

    def note_write(self, target: Target, operation: object) -> None:
        """Raise UsageError if the caller is inside a transaction's block."""
        if self._enclosing() is not None:
            subject = f"{target.type_name} {target.name!r}" if target.name else "the cluster"
            name = str(getattr(operation, "__name__", operation)).removeprefix("folkmoot_")
            raise UsageError(
                f"a direct write to {subject} ({name}) would not be part of the enclosing "
                "transaction: pass the method to t.do(), as in t.do(counter.add, 1), or call it "
                "outside the block"
            )

    def _enclosing(self) -> ref[TransactionBlock] | None:
        for key in _ENTERED.get():
            if key() is not None and (owner := self.get(key)) and owner() is caller():
                return key
        return None
