"""Decides which `with` blocks enclose the code that a thread is running.

A pool thread serves many requests, and may enter a block for one of them and return to its pool.
So the thread alone does not identify the code inside a block. Code is inside if

1. it runs on the thread that entered the block, in the same `contextvars` context (or a copy of
   it) and in the same `concurrent.futures` job; or
2. the block is in a generator, and that generator is running on the current thread.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar, Token
from functools import partial
from inspect import CO_GENERATOR
from operator import call
from types import FrameType
from typing import Protocol
from weakref import ref

from folkmoot.client.unreported import THREAD_REQUEST
from folkmoot.core.errors import FolkmootError
from folkmoot.sync.runtime.host import Caller

_ENTERED: ContextVar[tuple[ref[Block], ...]] = ContextVar("folkmoot_blocks", default=())
_OWN, _WRAPPER = "folkmoot.sync.", "contextlib"


class _ModuleKinds(dict[object, str]):
    """Caches each module name's kind: `_OWN` for this package, `_WRAPPER` for `contextlib`, or an
    empty string for the application.
    """

    def __missing__(self, name: object) -> str:
        if len(self) > _MODULES_MAX:
            self.clear()
        kind = self[name] = next(filter(str(name).startswith, (_OWN, _WRAPPER)), "")
        return kind


_MODULES_MAX = 1024
_MODULE_KINDS = _ModuleKinds()


class Cleanup(Protocol):
    """Decides whether code in a grant's `with` block may still call the cluster to clean up, after
    it was told to stop.
    """

    @property
    def is_aware(self) -> bool:
        """Whether the code in the block knows that it has to stop."""

    def admit(self) -> bool:
        """Return whether code that knows it has to stop may still make calls under the grant."""

    def note_interruption(self) -> None:
        """Record that a call in the block has raised `GrantLost`, so the code knows it has to
        stop.
        """


class Block:
    """The `with` block of a grant or topic cursor.

    Only its context manager and the calls in progress inside it hold strong references to it.
    """

    cleanup: Cleanup | None = None
    is_open = False
    calls: tuple[Callable[[FolkmootError], None], ...] = ()
    """One callback for each call in progress inside the block, which tells that call of a lost
    grant. Only the event loop changes this.
    """

    def __init__(
        self,
        thread: Caller,
        subject: object,
        why_lost: Callable[[], FolkmootError | None],
        statement: FrameType | None,
    ) -> None:
        """`statement` is the frame of the code that enters the block."""
        self.thread = thread
        self.subject = subject
        """The async object that identifies the block: a grant's claim, or a topic cursor's
        consumer.
        """
        self.why_lost = why_lost
        """Returns the error for calls in the block to raise if its grant is lost, otherwise
        None.
        """
        self.job = _current_job(thread)
        self.generators = _entering_generators(statement)


class Blocks:
    """One process's open `with` blocks of grants and cursors. Changes are atomic, without a
    lock.
    """

    def __init__(self) -> None:
        self._in_generators: set[ref[Block]] = set()

    def enter(self, block: Block) -> None:
        """Record that the calling code has entered this `with` block."""
        entered = _ENTERED.get()
        _ENTERED.set((*map(ref, _still_open(entered)), ref(block)) if entered else (ref(block),))
        block.is_open = True
        if block.generators:
            self._in_generators.add(ref(block, self._in_generators.discard))

    def leave(self, block: Block) -> None:
        """Close a block, from any thread. Idempotent."""
        block.is_open, block.job, block.generators = False, None, ()
        if self._in_generators:
            self._in_generators.discard(ref(block))
        if _ENTERED.get() == (ref(block),):  # spare the next call the search
            _ENTERED.set(())

    def may_enclose(self) -> bool:
        """Return False if the calling code is certainly outside all recorded `with` blocks."""
        return bool(_ENTERED.get() or self._in_generators)

    def enclosing(self, thread: Caller) -> list[Block]:
        """Return the open `with` blocks of grants and cursors that the calling code is inside."""
        found = []
        if entered := _ENTERED.get():
            job = _current_job(thread)
            found = [
                block
                for block in map(call, entered)
                if block and block.is_open and block.thread is thread and block.job is job
            ]
            if not found and not _still_open(entered):
                _ENTERED.set(())
        if self._in_generators:
            stack = _running_generators()
            others = _still_open(tuple(self._in_generators)) if stack else []
            found += [one for one in others if one not in found and stack & {*one.generators}]
        return found


class _Request:
    """Identifies one unit of a thread's work, such as a web request or an executor job.

    `client/unreported.py` uses it to report a lost grant to the work that acquired the grant.
    Only the `contextvars` context keeps this object alive.
    """

    def __init__(self, thread: Caller) -> None:
        self.origin = thread, _current_job(thread)
        self.token: Token[object] | None = None


def update_request(thread: Caller, *, is_acquiring: bool = False) -> None:
    """Keep `THREAD_REQUEST` pointing at the unit of work, such as a web request, that is running.

    A value from another thread or executor job is cleared. If the caller is acquiring a grant, a
    new value is created, unless the current one was set in this very context and not inherited by a
    copy.
    """
    found = THREAD_REQUEST.get()
    if isinstance(found, _Request) and found.origin != (thread, _current_job(thread)):
        THREAD_REQUEST.set(found := None)
    if is_acquiring:
        request = None
        if isinstance(found, _Request) and found.token is not None:
            try:  # not `suppress`, which is slower
                THREAD_REQUEST.reset(found.token)
                request = found
            except (ValueError, RuntimeError):
                # The request was set in another context, of which this one is a copy.
                pass
        request = request or _Request(thread)
        # Clear the variable first: the token from the next `set()` keeps the old value alive.
        THREAD_REQUEST.set(None)
        request.token = THREAD_REQUEST.set(request)


def statement_frame() -> FrameType | None:
    """Return the innermost frame outside `folkmoot.sync`."""
    frame = outer_frame()
    while frame is not None and _MODULE_KINDS[frame.f_globals.get("__name__")] is _OWN:
        frame = frame.f_back
    return frame


def _still_open(blocks: tuple[ref[Block], ...]) -> list[Block]:
    return [block for one in blocks if (block := one()) is not None and block.is_open]


outer_frame: Callable[[], FrameType | None] = partial(sys._getframe, 1)  # noqa: SLF001 - documented
"""Returns the frame one level above the function that calls `outer_frame()`."""


def _current_job(thread: Caller) -> FrameType | None:
    """Return the frame in which a `ThreadPoolExecutor` runs the calling thread's job, if any."""
    if not thread.may_be_pooled or (pool := sys.modules.get("concurrent.futures.thread")) is None:
        return None
    frame, names = outer_frame(), vars(pool)
    while frame is not None and frame.f_globals is not names:
        frame = frame.f_back
    return frame


def _entering_generators(frame: FrameType | None) -> Sequence[FrameType]:
    """Return the frames of the generators that are entering a block, as `@contextmanager` does.

    The search goes up the stack from `frame`, through generators, `__enter__` methods, `contextlib`
    and this package, and stops at the first other frame.
    """
    found = []
    while frame is not None:
        code = frame.f_code
        if code.co_flags & CO_GENERATOR:
            found.append(frame)
        elif code.co_name != "__enter__" and not _MODULE_KINDS[frame.f_globals.get("__name__")]:
            break
        frame = frame.f_back
    return found


def _running_generators() -> set[FrameType]:
    found, frame = set(), outer_frame()
    while frame is not None:
        if frame.f_code.co_flags & CO_GENERATOR:
            found.add(frame)
        frame = frame.f_back
    return found
