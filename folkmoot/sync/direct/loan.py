"""A loan: the period in which calling threads may use a session's socket, while the event loop
sleeps. A thread that does so is a *borrower*.

CPython runs signal handlers, and raises asynchronous exceptions, only between bytecodes. An
*atomic step* is therefore a tuple of C functions that one C call runs in order. It takes `_lock`
first and releases it last, so the lock is never held while the borrower runs Python code. The event
loop ends the loan by taking that lock and keeping it, after which every step fails.

    exchange    exclude other threads, publish the request, send it, wait for data, receive it
    listen      wait for more data and receive it, while the request stays pending
    follow      record the new progress, and exchange the next request without admitting a thread
    commit      record the new progress, clear the pending request, admit the next thread

The socket is used through ctypes, because `select` and `socket` run signal handlers in the middle
of an interrupted call, and report ordinary outcomes by raising.
"""

from __future__ import annotations

import _thread
import ctypes
import os
import select
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from operator import call, is_not
from typing import TYPE_CHECKING, Any, Protocol

from folkmoot.client.session.loan import SessionLoan
from folkmoot.sync.direct.exchange import (
    LATER_RECEIVED,
    LATER_STEPS,
    LATER_WAITED,
    RECEIVED,
    SENT,
    STEPS,
    Exchange,
)

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver
    from folkmoot.primitives.grants.claim import Claim
    from folkmoot.transport.protocol_link import ProtocolLink

REPLY_WAIT_MS = 25
"""How long a calling thread waits for a reply before it leaves the request to the event loop."""
REPLY_BYTES_MAX = 64 << 10
"""The most bytes that a calling thread reads. The event loop receives the rest of a longer
reply.
"""

Step = Callable[[], object]
NO_STEP: Step = int

_is_not_false = partial(is_not, False)
_exhaust = deque[object]((), 0).extend
_LIBC = ctypes.CDLL(None)
_send, _poll, _recv = _LIBC.send, _LIBC.poll, _LIBC.recv
_NO_SIGPIPE = int(socket.MSG_NOSIGNAL)


def in_order(*steps: Step) -> Step:
    """Return a step that runs several others, whatever they return. It can be used only once."""
    return partial(_exhaust, map(call, steps))


class _Acquisition(Protocol):
    def register(self) -> None:
        """Enter the claim into the client's request table."""


class _PollEntry(ctypes.Structure):
    _fields_ = (("fd", ctypes.c_int), ("events", ctypes.c_short), ("revents", ctypes.c_short))


class Socket:
    """The system calls on one connection, prepared so that calling them runs no Python code."""

    def __init__(
        self, link: ProtocolLink, descriptor: int, epoll: select.epoll, wakeup_fd: int
    ) -> None:
        self.link = link
        self.wakeup_fd = wakeup_fd
        """An eventfd that the event loop writes to, to interrupt a thread that waits for a
        reply.
        """
        buffer = ctypes.create_string_buffer(REPLY_BYTES_MAX)
        entries = (_PollEntry * 2)(
            *(_PollEntry(one, select.POLLIN) for one in (descriptor, wakeup_fd))
        )
        self.received = memoryview(buffer)
        self.wait = partial(_poll, ctypes.byref(entries), ctypes.c_ulong(2), REPLY_WAIT_MS)
        self._descriptor, self._buffer = descriptor, buffer
        self.receive = self.receiving_at(0)
        # These suspend and restore the event loop's polling of the socket, so that a reply to the
        # calling thread does not also wake the loop.
        self.mute = partial(epoll.modify, descriptor, 0)
        self.unmute = partial(epoll.modify, descriptor, select.EPOLLIN)

    def round_trip(self, data: bytes) -> tuple[Step, ...]:
        """Return the steps that send `data`, wait for a reply, and receive it."""
        send = partial(_send, self._descriptor, data, ctypes.c_size_t(len(data)), _NO_SIGPIPE)
        return self.mute, send, self.wait, self.receive, self.unmute

    def receiving_at(self, start: int) -> Step:
        """Return the step that receives into `received`, from `start` on."""
        size = ctypes.c_size_t(REPLY_BYTES_MAX - start)
        return partial(_recv, self._descriptor, ctypes.byref(self._buffer, start), size, 0)


class Loan:
    """An idle session that any thread may use, one at a time, until the event loop wakes.

    - `_turns` has the current `progress` as its only key, unless an exchange is pending. A thread
      pops that key before it sends, which fails if another request has come first.
    - `claims` are the locks that were acquired during the loan and are still held. They enter the
      client's request table only when the loan ends.
    """

    def __init__(self, client: SessionDriver[Any], sock: Socket) -> None:
        self.client = client
        self.session = SessionLoan(client.core)
        self.progress = self.session.start
        self.pending: Exchange | None = None
        self.was_adopted = False
        """Whether the event loop woke during a calling thread's request, and took it over."""
        self.claims: dict[Claim, _Acquisition] = {}
        self._socket = sock
        self._turns: dict[object, bool] = {self.progress: True}
        self._lock = lock = _thread.RLock()
        self._acquire, self._release = partial(lock.acquire, False), lock.release

    # These methods run in the thread that borrows the socket.

    def exchange(self, progress: object, exchange: Exchange, before: Step = NO_STEP) -> bool:
        """Send a request and wait briefly. Return whether a reply arrived that the request accepts.

        Nothing is sent if the event loop has taken the socket back, or if another request has been
        sent since the caller read `progress`. Otherwise `before` runs just before the send.
        """
        sock, frame, results = self._socket, exchange.request.frame, exchange.results
        exchange.sent_at = self.client.now()
        steps: tuple[Step, ...] = (
            partial(self._turns.pop, progress, False),
            self._acquire,
            partial(setattr, self, "pending", exchange),
            before,
            *sock.round_trip(frame),
            self._release,
        )
        self._run(steps, results)
        if len(results) < STEPS or results[RECEIVED] <= 0:
            return False
        return exchange.request.accept(sock.received[: results[RECEIVED]].tobytes())

    def listen(self, exchange: Exchange, until: float) -> bytes:
        """Wait for more data after the reply to a pending request, and return it.

        Returns nothing at about the time `until`, or as soon as the event loop wakes.
        """
        sock, results, start = self._socket, exchange.results, exchange.received_bytes
        receive = sock.receiving_at(start)
        steps = self._acquire, sock.mute, sock.wait, receive, sock.unmute, self._release
        while True:
            first = len(results)
            self._run(steps, results)
            if len(results) < first + LATER_STEPS:
                return b""
            if (size_bytes := results[first + LATER_RECEIVED]) > 0:
                return sock.received[start : start + size_bytes].tobytes()
            if results[first + LATER_WAITED] > 0 or self.client.now() >= until:
                return b""

    def follow(self, answered: Exchange, exchange: Exchange) -> bool:
        """Like `exchange`, but first complete the pending request, in the same atomic step."""
        if self.client.now() >= self.session.until:
            return False
        request = answered.request
        changes = in_order(partial(setattr, self, "progress", request.progress), *request.changes)
        self._turns[turn := object()] = True  # no other thread knows this key
        return self.exchange(turn, exchange, changes)

    def commit(self, exchange: Exchange, *changes: Step) -> bool:
        """Mark the answered request as complete, and run `changes` in the same atomic step.

        Returns False, and changes nothing, if the event loop has already taken the request over.
        """
        progress = exchange.request.progress
        steps: tuple[Step, ...] = (
            self._acquire,
            partial(setattr, self, "progress", progress),
            partial(setattr, self, "pending", None),
            *exchange.request.changes,
            *changes,
            self._release,
            partial(self._turns.setdefault, progress, True),
        )
        results: list[Any] = []
        self._run(steps, results)
        return bool(results)

    def acknowledgement(self, exchange: Exchange) -> Step:
        """Return a step for `commit` that extends the session's local deadline, because the cluster
        has answered a command.
        """
        return partial(setattr, self.client.core.heartbeats, "alive_at", exchange.sent_at)

    def _run(self, steps: tuple[Step, ...], results: list[Any]) -> None:
        """Run C functions until one returns False. No Python code runs in between."""
        try:
            results.extend(takewhile(_is_not_false, map(call, steps)))
        except BaseException as error:
            try:  # not `suppress`, in which a signal handler could run with the lock held
                self._release()
            except RuntimeError:
                # The lock was not held, so the error came from a signal handler and not from a
                # step.
                pass
            else:
                if isinstance(error, OSError):
                    return  # the event loop will get the same socket error, and handle it
            raise

    # These methods run in the event loop.

    def end(self) -> None:
        """Return the session to the event loop, interrupting any thread that waits for a reply.

        The loop takes over the locks that threads acquired while it slept and still hold, and any
        unfinished request.
        """
        sock = self._socket
        if not self._lock.acquire(blocking=False):
            os.eventfd_write(sock.wakeup_fd, 1)
            self._lock.acquire()
            os.eventfd_read(sock.wakeup_fd)
        self.session.end(self.progress)
        for acquisition in self.claims.values():
            acquisition.register()
        self.claims.clear()  # each acquisition refers back to this object
        # Clear `pending`, or its reference cycle with this object would keep the request's resource
        # open.
        exchange, self.pending = self.pending, None
        if exchange is not None:
            self.was_adopted = True
            results = exchange.results
            with suppress(OSError):
                sock.unmute()  # a step may have failed halfway
            sent_bytes = max(results[SENT], 0) if len(results) > SENT else 0
            received = sock.received[: exchange.received_bytes].tobytes()
            exchange.request.adopt(exchange.adopt(), exchange.sent_at)
            self._return_link(exchange, sent_bytes, received)

    def _return_link(self, exchange: Exchange, sent_bytes: int, received: bytes) -> None:
        """Let the link continue with what the thread has not sent, and all that it has received."""
        self._socket.link.take_back(exchange.request.frame[sent_bytes:], received)
