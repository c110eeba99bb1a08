"""What the event loop logs is handed to the application's handlers by another thread.

A handler has a lock. A thread that holds it may wait for the event loop: the handler itself makes a
call, or a signal's handler calls `close()` amid a line. If the loop then logged, both would wait
for ever. A handler that is only slow would cost the sessions their locks.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any

LOGGERS = (
    "folkmoot",
    "folkmoot.client",
    "folkmoot.progress",
    "folkmoot.server",
    "folkmoot.transport",
)
"""All that the event loop uses. A filter does not apply to a logger's children."""
WAITING_MAX = 10_000
"""So many records wait for handlers that are stuck; more are dropped."""

_LOGGING_LOCK: Any = vars(logging)["_lock"]
holds_logging_lock: Callable[[], bool] = _LOGGING_LOCK._is_owned  # noqa: SLF001 - no public way
"""Whether this thread has the one lock of `logging`, as while `dictConfig` makes a handler."""


@contextmanager
def logging_lock_released() -> Iterator[None]:
    """Let go of that lock meanwhile, as a `Condition` does in `wait`: the event loop needs it to
    find out whether a level is enabled.
    """
    held = _LOGGING_LOCK._release_save()  # noqa: SLF001
    try:
        yield
    finally:
        _LOGGING_LOCK._acquire_restore(held)  # noqa: SLF001


class LogThread(logging.Filter):
    """Takes the records that are logged where `is_in_loop()` holds, and has them handled."""

    def __init__(self, is_in_loop: Callable[[], bool]) -> None:
        super().__init__()
        self._is_in_loop = is_in_loop
        self._waiting: SimpleQueue[logging.LogRecord | threading.Event] = SimpleQueue()
        self._flushed: threading.Event | None = None
        threading.Thread(target=self._run, name="folkmoot.sync logs", daemon=True).start()
        for name in LOGGERS:
            logging.getLogger(name).addFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        """Let those of other threads pass."""
        if not self._is_in_loop():
            return True
        if self._waiting.qsize() < WAITING_MAX:
            self._waiting.put(record)
        return False

    def flush(self, timeout_s: float) -> None:
        """Wait until all that was logged so far is handled, at most for so long; not at all for
        a handler that is still at what the last wait was for.
        """
        if self._flushed is None or self._flushed.is_set():
            self._flushed = done = threading.Event()
            self._waiting.put(done)
            done.wait(timeout_s)

    def _run(self) -> None:
        while True:
            self._handle(self._waiting.get())  # a local name would keep a record's frames alive

    @staticmethod
    def _handle(record: logging.LogRecord | threading.Event) -> None:
        if isinstance(record, threading.Event):
            record.set()
            return
        try:
            logging.getLogger(record.name).handle(record)
        except (Exception, SystemExit):  # noqa: BLE001 - of a handler or filter; the next record
            logging.Handler().handleError(record)
