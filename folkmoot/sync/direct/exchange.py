"""The base class of requests that a calling thread sends without the event loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from folkmoot.client.resource import Call, ResourceHandle
from folkmoot.client.session.codec_state import Encoding
from folkmoot.client.session.loan import LentRequest
from folkmoot.client.session.pipeline import Command, Scope

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver

PUBLISHED, SENT, RECEIVED, STEPS = 2, 5, 7, 10
"""Indexes into the steps of `Loan.exchange`: recording the request as pending, sending it, and
receiving the reply. `STEPS` is the number of steps.
"""
LATER_WAITED, LATER_RECEIVED, LATER_STEPS = 2, 3, 6
"""The same for each round of `Loan.listen`, whose results follow."""


class Exchange:
    """One request that a calling thread sends on the session's socket, bypassing the event loop.

    Subclasses implement `adopt`, for the case that the event loop has to finish the request.
    """

    __slots__ = ("decrypted", "decrypted_bytes", "encrypted", "request", "results", "sent_at")
    request: LentRequest
    sent_at: float
    results: list[Any]
    """The return value of each step of `Loan.exchange` that has run. Initially empty."""
    encrypted: bytes
    """Only with TLS: the request as it is sent."""
    decrypted: bytes
    """Only with TLS: the plaintext of the first `decrypted_bytes` that were received."""
    decrypted_bytes: int

    @property
    def is_published(self) -> bool:
        """Whether the request was stored in `Loan.pending`, so the caller must not send it again.

        Unless the calling thread completes the request with `Loan.commit`, the event loop finishes
        it.
        """
        return len(self.results) > PUBLISHED

    @property
    def received_bytes(self) -> int:
        """How much of the socket's buffer this request's steps have filled."""
        first = self.results[RECEIVED : RECEIVED + 1]
        later = self.results[STEPS + LATER_RECEIVED :: LATER_STEPS]
        return sum(size for size in first + later if size > 0)

    def time_left(self, client: SessionDriver[Any], timeout_s: float | None) -> float | None:
        """Return what remains of a timeout since the send. None means the client's default."""
        if timeout_s is None and (timeout_s := client.default_timeout_s) is None:
            return None
        return max(self.sent_at + timeout_s - client.now(), 0)

    def adopt(self) -> Any:
        """Return what `request.adopt` needs for the session to track. Called in the event loop."""
        raise NotImplementedError


def new_command(
    resource: ResourceHandle,
    name: str,
    args: tuple[Any, ...],
    fence: Scope | None = None,
    encoding: Encoding | None = None,
) -> Call[Any]:
    """Build a command in the calling thread. It has no `waiter` yet.

    This skips `Call.__init__`, which uses the client and the codec state that the event loop owns.
    """
    call: Call[Any] = Call.__new__(Call)
    Command.__init__(call, resource.target, name, args, fence)
    call.resource, call.arguments = resource, resource.arguments
    if encoding is not None:
        call.is_alone = True
        call.claim_codec(encoding, name, args, fence)
    return call


def unsent(client: SessionDriver[Any], function: Callable[[], object]) -> Call[Any]:
    """Return the one command that `function()` issues, instead of sending it."""
    issued: list[Call[Any]] = []
    client.collect(issued.append)
    try:
        function()
    finally:
        client.collect(None)
    (command,) = issued
    return command
