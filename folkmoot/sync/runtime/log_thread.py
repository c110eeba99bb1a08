"""Passes the event loop's log records to the application's handlers in another thread or greenlet.

Each logging handler has a lock, and a thread may wait for the event loop while holding it: the
handler may call the cluster, or a signal handler may call `close()` in the middle of a log line. If
the loop then ran that logging handler, the two would deadlock. Even a slow handler would delay
heartbeats, so that sessions could expire.
"""

from __future__ import annotations

import logging
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial

from folkmoot.runtime import loggers, native
from folkmoot.runtime.system.signal_masks import signal_mask
from folkmoot.sync.runtime.host import Gate, Host

WAITING_MAX = 10_000
"""The most log records that can be queued for the handlers. Further records are dropped."""
LOG_WITHIN_S = 0.5
"""How long an exit or a fork waits for the queued log records to be handled."""
_LOGGERS = (*loggers.ALL, loggers.event_loop)
"""Every logger that the event loop uses. `LogForwarder` is added to each as a filter, because child
loggers do not inherit filters.
"""
_NAME = "folkmoot.sync logs"


def _is_enabled(logger: logging.Logger, level: int) -> bool:
    """Replace `Logger.isEnabledFor` with a version that does not take the `logging` module's lock.

    `dictConfig` holds that lock while it creates, flushes and waits for handlers. A handler may in
    turn wait for the event loop, so the loop must not need the lock.
    """
    is_off = logger.disabled or level <= logger.manager.disable
    return not is_off and level >= logger.getEffectiveLevel()


class LogForwarder(logging.Filter, ABC):
    """Queues the records that are logged in the event loop, to be handled in order elsewhere."""

    def __init__(self, host: Host, is_in_loop: Callable[[], bool]) -> None:
        super().__init__()
        self._host = host
        self._is_in_loop = is_in_loop
        self._process = os.getpid()
        self._waiting = native.SimpleQueue[Callable[[], None] | None]()
        self._is_flushing = self._is_dropping = False

    def filter(self, record: logging.LogRecord) -> bool:
        """Divert a record of the event loop to the queue, or drop it if the queue is full.

        Records from other threads, and from a forked child, pass unchanged.
        """
        if not self._is_in_loop() or self._process != os.getpid():
            return True
        if self._waiting.qsize() < WAITING_MAX:
            self._put(partial(_handle, record))
        elif not self._is_dropping:
            self._is_dropping = True
            self._put(self._report_drops)
        return False

    def _report_drops(self) -> None:
        self._is_dropping = False
        loggers.general.warning("log records were dropped: a log handler is blocked or too slow")

    def flush(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for the queued log records, unless an earlier flush is pending."""
        self._flush(self._host.new_gate(), timeout_s)

    def close(self, timeout_s: float) -> None:
        """Flush and stop, once the event loop has ended."""
        if timeout_s:
            self.flush(timeout_s)
        self._put(None)
        for logger in _LOGGERS:
            logger.removeFilter(self)

    @abstractmethod
    def before_fork(self) -> None:
        """Keep the child from inheriting a stream that a handler has locked."""

    def _put(self, job: Callable[[], None] | None) -> None:
        self._waiting.put(job)

    def _flush(self, gate: Gate, timeout_s: float) -> None:
        def flushed() -> None:
            self._is_flushing = False
            gate.release()

        if not self._is_flushing:
            self._is_flushing = True
            self._put(flushed)
            gate.acquire(timeout=timeout_s)

    def _run_next(self) -> bool:
        """Run the next queued job, and return False if it is the request to stop.

        This is a separate method so that the record, with any traceback, is freed before the next
        wait.
        """
        job = self._waiting.get()
        if job is not None:
            job()
        return job is not None


class LogThread(LogForwarder):
    """Calls the handlers in a thread."""

    def __init__(self, host: Host, is_in_loop: Callable[[], bool]) -> None:
        super().__init__(host, is_in_loop)
        native.new_thread(self._run, _NAME).start()

    def before_fork(self) -> None:
        """Wait briefly for the queued records, so that no handler holds a lock during the fork."""
        self._flush(native.closed_lock(), LOG_WITHIN_S)

    def _run(self) -> None:
        while self._run_next():
            pass


class LogGreenlet(LogForwarder):
    """Calls the handlers in a greenlet of the application's hub, which owns their sockets."""

    def __init__(self, host: Host, is_in_loop: Callable[[], bool]) -> None:
        super().__init__(host, is_in_loop)
        self._start = host.starter(self._drain, _NAME)
        self._is_draining = False

    def before_fork(self) -> None:
        """Do nothing: unlike a thread, a greenlet continues in the child."""

    def _put(self, job: Callable[[], None] | None) -> None:
        super()._put(job)
        self._start()

    def _drain(self) -> None:
        if self._is_draining:
            return
        self._is_draining = True
        try:
            while not self._waiting.empty() and self._process == os.getpid():
                self._run_next()
        finally:
            self._is_draining = False


def forward_logs(host: Host, is_in_loop: Callable[[], bool]) -> LogForwarder:
    """Start forwarding the records that are logged while `is_in_loop()` is true."""
    forwarder = (LogGreenlet if host.starts_greenlets else LogThread)(host, is_in_loop)
    for logger in _LOGGERS:
        logger.addFilter(forwarder)
        vars(logger)["isEnabledFor"] = partial(_is_enabled, logger)
    return forwarder


def _handle(record: logging.LogRecord) -> None:
    try:
        with signal_mask(is_blocked=False):
            logging.getLogger(record.name).handle(record)
    except (Exception, SystemExit):  # noqa: BLE001
        # A failing handler or filter must not stop later records.
        logging.Handler().handleError(record)
