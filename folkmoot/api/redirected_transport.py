"""The transport of a cluster that is redirected to a test's server."""

from __future__ import annotations

from folkmoot.core.errors import ConnectionLost, Unavailable
from folkmoot.core.protocol.link import Link, Receiver
from folkmoot.transport.tcp import TcpTransport


class RedirectedTransport(TcpTransport):
    """A TCP transport that raises `Unavailable` if it cannot connect.

    A test's server never restarts, so the client's calls must fail instead of waiting for it.
    """

    async def connect(self, address: str, receiver: Receiver, *, frame_bytes_max: int) -> Link:
        """Connect to the server, or raise Unavailable."""
        try:
            return await super().connect(address, receiver, frame_bytes_max=frame_bytes_max)
        except ConnectionLost as error:
            raise Unavailable(
                f"this cluster uses the server of a test that has ended ({error}): start the "
                "process pool or application in each test, or pass a pool the proxy as an argument"
            ) from error
