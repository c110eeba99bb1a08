"""What the event loop logs is handed to the application's handlers by another thread.

A handler has a lock. A thread that holds it may wait for the event loop: the handler itself makes a
call, or a signal's handler calls `close()` amid a line. If the loop then logged, both would wait
for ever. A handler that is only slow would cost the sessions their locks.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue

from folkmoot.core import loggers

WAITING_MAX = 10_000
"""So many records wait for handlers that are stuck; more are dropped."""


def _is_enabled(logger: logging.Logger, level: int) -> bool:
    """Answer as `Logger.isEnabledFor` does, without the lock of `logging` around its cache:
    `dictConfig` holds that while it makes, flushes and waits for handlers, which may wait for us.
    """
    is_off = logger.disabled or level <= logger.manager.disable
    return not is_off and level >= logger.getEffectiveLevel()


class LogThread(logging.Filter):
    """Takes the records that are logged where `is_in_loop()` holds, and has them handled."""

    def __init__(self, is_in_loop: Callable[[], bool]) -> None:
        super().__init__()
        self._is_in_loop = is_in_loop
        self._waiting: SimpleQueue[logging.LogRecord | threading.Event] = SimpleQueue()
        self._flushed: threading.Event | None = None
        threading.Thread(target=self._run, name="folkmoot.sync logs", daemon=True).start()
        for logger in loggers.ALL:  # a filter does not apply to a logger's children
            logger.addFilter(self)
            vars(logger)["isEnabledFor"] = partial(_is_enabled, logger)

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
