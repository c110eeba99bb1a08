"""A loan of a TLS connection.

`ssl` runs signal handlers and finalizers inside its calls, so those calls cannot be part of an
atomic step. Instead, an atomic step exchanges the loan's lock for a second one, under which the
borrower encrypts or decrypts.

The event loop waits only briefly for that second lock. If the borrower was interrupted, or is still
not done, the loop drops the connection and never touches its TLS state again. The session resumes
on a new connection, which sends the request again with its original sequence number.
"""

from __future__ import annotations

import _thread
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from folkmoot.sync.direct.exchange import RECEIVED, STEPS, Exchange
from folkmoot.sync.direct.loan import NO_STEP, Loan, Socket, Step, in_order
from folkmoot.transport.secure_link import SecureLink

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver

TLS_WAIT_S, TLS_WAITS = 0.01, 25
"""How long and how often the event loop waits for a thread that is encrypting or decrypting.

That takes microseconds, unless a signal handler or a finalizer runs meanwhile, or the thread has to
wait for the GIL. The loop needs the GIL after each of its waits, so busy threads delay both alike
and do not cost the connection.
"""


class SecureLoan(Loan):
    """A `Loan` that encrypts before it sends, and decrypts after it has received.

    - `_is_inside_tls` is true from before a use of the TLS state until its result is recorded in
      the pending exchange. It stays true if that use was interrupted.
    """

    def __init__(self, client: SessionDriver[Any], sock: Socket) -> None:
        super().__init__(client, sock)
        assert isinstance(sock.link, SecureLink), f"{sock.link!r} is not encrypted"
        self._link, self._tls = sock.link, sock.link.tls
        self._tls_lock = _thread.allocate_lock()
        self._is_inside_tls = False

    # These methods run in the thread that borrows the socket.

    def exchange(self, progress: object, exchange: Exchange, before: Step = NO_STEP) -> bool:
        """See `Loan.exchange`."""
        sock, results, tls = self._socket, exchange.results, self._tls
        exchange.sent_at = self.client.now()
        exchange.decrypted, exchange.decrypted_bytes = b"", 0

        def encrypt() -> None:
            exchange.encrypted = tls.encrypt(exchange.request.frame)

        # The results have the same positions as those of `Loan.exchange`.
        steps = (
            partial(self._turns.pop, progress, False),
            self._acquire,
            self._entering_tls(partial(setattr, self, "pending", exchange), before),
        )
        if not self._use_tls(steps, results, encrypt):
            return False
        self._run((self._acquire, *sock.round_trip(exchange.encrypted), self._release), results)
        if len(results) < STEPS or results[RECEIVED] <= 0:
            return False
        data = sock.received[: results[RECEIVED]].tobytes()
        return exchange.request.accept(self._decrypt(exchange, data))

    def listen(self, exchange: Exchange, until: float) -> bytes:
        """See `Loan.listen`."""
        return self._decrypt(exchange, super().listen(exchange, until))

    def _decrypt(self, exchange: Exchange, data: bytes) -> bytes:
        """Return the plaintext of `data`, or nothing if the event loop has to handle it."""
        start = len(exchange.decrypted)

        def decrypt() -> None:
            exchange.decrypted += self._tls.decrypt(data)
            exchange.decrypted_bytes += len(data)

        is_usable = self._use_tls((self._acquire, self._entering_tls()), [], decrypt)
        return exchange.decrypted[start:] if is_usable else b""

    def _entering_tls(self, *changes: Step) -> Step:
        """Return a step that runs `changes`, and exchanges the loan's lock for `_tls_lock`."""
        mark = partial(setattr, self, "_is_inside_tls", True)
        return in_order(*changes, self._tls_lock.acquire, mark, self._release)

    def _use_tls(
        self, steps: tuple[Step, ...], results: list[Any], use: Callable[[], None]
    ) -> bool:
        """Run an atomic step that ends with `_entering_tls`, and then call `use` if it succeeded.

        Returns whether `use` was called, and the connection is still usable.
        """
        try:
            self._run(steps, results)
            if len(results) < len(steps):
                return False
            use()
            self._is_inside_tls = False
            return not (self._tls.failure or self._tls.has_ended)
        finally:
            if len(results) == len(steps):
                self._tls_lock.release()

    # This method runs in the event loop.

    def _return_link(self, exchange: Exchange, sent_bytes: int, received: bytes) -> None:
        is_free = any(self._tls_lock.acquire(timeout=TLS_WAIT_S) for _ in range(TLS_WAITS))
        if is_free and not self._is_inside_tls:
            unsent, rest = exchange.encrypted[sent_bytes:], received[exchange.decrypted_bytes :]
            self._link.take_back_encrypted(unsent, exchange.decrypted, rest)
        else:
            self._link.abort("connection lost: a call was interrupted while it used TLS")
