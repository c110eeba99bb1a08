"""Lets calling threads use the sockets of idle sessions while the event loop sleeps."""

# ruff: noqa: SLF001 - this is the part of the session driver that only `folkmoot.sync` needs

from __future__ import annotations

import os
import select
import selectors
import sys
from importlib import import_module
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Any

from folkmoot.client.session.loan import is_idle
from folkmoot.core.protocol.codec import pack_checked
from folkmoot.transport.protocol_link import ProtocolLink

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver
    from folkmoot.sync.direct.loan import Loan, Socket

UNUSED_LOANS_MAX = 3
"""The event loop backs off from lending a socket to calling threads once none has used it during
this many of the loop's sleeps in a row.
"""
UNRELATED_SLEEP_WEIGHT = 0.25
"""How much one of those sleeps counts if the loop had woken for something other than this session.

At full weight, two clusters with alternating calls would keep each other backed off.
At zero, a busy loop would keep lending a socket that nobody uses.
"""
PAUSE_CALLS_MAX = 255
"""The longest backoff: how many calls go through the event loop before calling threads again ask to
use the socket themselves.
"""
WORTHWHILE_OPERATIONS = 4
"""If calling threads have completed this many operations on a socket during one sleep of the event
loop, lending it to them has paid off. A call that then needs the loop causes no backoff.
"""


class LoanPolicy:
    """Decides when to lend one client's socket to calling threads, and backs off if that is wasted.

    Any thread may change the counters without a lock, because they affect only performance.
    """

    def __init__(self, lender: Lender, client: SessionDriver[Any]) -> None:
        self.loan: Loan | None = None
        self._lender = lender
        self._client = client
        self._socket: Socket | None = None
        self._loan_type: type[Loan]
        self._loans_left = 0.0
        self._turned_at = 0.0
        """When the client had last run in the event loop, as of the previous loan."""
        self._pause = self._pause_left = 0

    def want(self) -> None:
        """Ask the event loop to lend the socket to calling threads when it next sleeps.

        During a backoff, only reduce the number of calls for which the backoff still lasts.
        """
        if self._pause_left > 0:
            self._pause_left -= 1
        elif self not in self._lender.wanted:
            # This call still wakes the loop, which must not use up the other sessions' loans.
            for loan_policy in (self, *self._lender.wanted):
                loan_policy._loans_left = UNUSED_LOANS_MAX
            self._lender.wanted.add(self)

    def back_off(self) -> None:
        """Record that lending the socket was wasted: a call needed the event loop, or none came.

        Repeated waste pauses lending for exponentially more calls, up to `PAUSE_CALLS_MAX`. If
        threads have completed `WORTHWHILE_OPERATIONS` since the socket was last lent, the backoff
        is reset instead.
        """
        loan = self.loan
        if loan is not None and loan.progress[0] + loan.progress[1] >= WORTHWHILE_OPERATIONS:
            self._pause = 0
            return
        self._pause_left, self._pause = self._pause, min(2 * self._pause + 1, PAUSE_CALLS_MAX)
        if self._pause_left:
            self._lender.wanted.discard(self)

    # These methods run in the event loop.

    def lend(self) -> bool:
        """Lend the socket to calling threads, if the client is idle and its connection allows that.

        Returns whether the socket was lent.
        """
        client = self._client
        if self._loans_left <= 0 or not client.is_running:
            self._lender.wanted.discard(self)
            return False
        if not is_idle(client.core) or _needs_loop(client):
            return False
        connection = client._connections._by_number.get(client.core.connector.number)
        link = None if connection is None else connection.link
        descriptor = link.idle_descriptor() if isinstance(link, ProtocolLink) else None
        if descriptor is None or (handles := self._lender.handles()) is None:
            self._loans_left = 0
            self.back_off()
            return False
        if self._socket is None or self._socket.link is not link:
            from folkmoot.sync.direct.loan import Socket  # imported late: it loads ctypes

            assert isinstance(link, ProtocolLink), f"{link!r} has a descriptor"
            self._socket, self._loan_type = Socket(link, descriptor, *handles), _loan_type(link)
        self.loan = self._loan_type(client, self._socket)
        return True

    def take_back(self) -> None:
        """Take the socket back from the calling threads, because the event loop has woken.

        Also adjust the backoff, and let the client handle any work that has become due.
        """
        client, loan = self._client, self.loan
        assert loan is not None, f"{client!r} is not lent"
        try:
            loan.end()
        except Exception as error:  # noqa: BLE001 - a bug, which the client's own task raises
            client._failure = error
        has_run, self._turned_at = client._turned_at != self._turned_at, client._turned_at
        if loan.was_adopted:
            self.back_off()
        elif loan.progress is loan.session.start:
            self._loans_left -= 1 if has_run else UNRELATED_SLEEP_WEIGHT
            if self._loans_left <= 0:
                self.back_off()
        else:
            self._loans_left, self._pause = UNUSED_LOANS_MAX, self._pause // 2
        self.loan = None
        is_due = client.core.due_at < loan.session.until
        if loan.was_adopted or is_due or client._failure is not None:
            client._take_turn()


def _loan_type(link: ProtocolLink) -> type[Loan]:
    """Return the class that lends this link. A plain link does not make the program load `ssl`."""
    if link.tls is None:
        from folkmoot.sync.direct.loan import Loan

        return Loan
    from folkmoot.sync.direct.secure_loan import SecureLoan

    return SecureLoan


def _needs_loop(client: SessionDriver[Any]) -> bool:
    """Return whether the client is in a state that only the event loop can handle, such as a lost
    grant that the application has not been told of, or a close.
    """
    return bool(
        client.stopped_blocks
        or (client.unreported and client.unreported.is_any_pending)
        or client.is_ending
        or client.leaving is not None
        or client.recorder is not None
        or client._overdue is client.core.session
    )


class Lender:
    """Lends idle sessions' sockets to calling threads while the event loop sleeps in `select`, so
    that no callback or task runs during a loan.
    """

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self.wanted: set[LoanPolicy] = set()
        self._selector: Any = selector
        self._select = selector.select
        self._handles: tuple[select.epoll, int] | None = None
        self._has_failed = False
        vars(selector)["select"] = self._select_while_lent

    @classmethod
    def of(cls, selector: selectors.BaseSelector) -> Lender | None:
        """Return a lender, or None without epoll, eventfd, CPython's GIL or compiled msgpack."""
        is_epoll = type(selector).__name__ == "EpollSelector" and hasattr(os, "eventfd")
        has_gil = sys.implementation.name == "cpython" and "t" not in getattr(sys, "abiflags", "")
        # One packer serves all threads, which only msgpack's C extension allows.
        is_compiled = isinstance(pack_checked, BuiltinFunctionType) or (
            getattr(pack_checked, "__module__", "") != "msgpack.fallback"
        )
        return cls(selector) if is_epoll and has_gil and is_compiled else None

    def handles(self) -> tuple[select.epoll, int] | None:
        """Return the loop's epoll object and an eventfd, or None if they are not available."""
        if self._handles is None and not self._has_failed:
            try:
                import_module("folkmoot.sync.direct.loan")
                wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            except (ImportError, OSError, AttributeError):  # no ctypes, C library or descriptor
                self._has_failed = True
            else:
                self._handles = self._selector._selector, wakeup_fd
        return self._handles

    def _select_while_lent(self, timeout: float | None = None) -> Any:
        if not self.wanted or timeout == 0:
            return self._select(timeout)
        lent = [loan_policy for loan_policy in tuple(self.wanted) if loan_policy.lend()]
        try:
            return self._select(timeout)
        finally:
            for loan_policy in lent:
                loan_policy.take_back()
