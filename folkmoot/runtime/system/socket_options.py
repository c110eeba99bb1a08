"""Options of TCP sockets."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress

ARE_INHERITED = sys.platform == "linux"
"""Whether an accepted socket has the options of its listener."""
CAN_RESERVE_PORTS = sys.platform == "linux"
"""Whether a bound socket that does not listen can reserve a port for a server to listen on.

Both sockets need `allow_rebinding`.
"""
_CLOSE_WAIT = 8
_TCP_RTO_MAX_MS = 44


def set_options(sock: socket.socket, silence_max_s: float) -> None:
    """Disable Nagle's algorithm, and time out if data is unacknowledged for `silence_max_s`.

    The timeout also ends a connection whose live peer leaves its receive buffer full.

    An idle connection has no data to acknowledge, so it gets keep-alive probes. If its peer has
    vanished, it ends after about four times `silence_max_s`.
    """
    silence = max(round(silence_max_s), 1)
    options = {
        "TCP_NODELAY": 1,
        "TCP_USER_TIMEOUT": max(int(silence_max_s * 1000), 1),
        "TCP_KEEPIDLE": 3 * silence,
        "TCP_KEEPALIVE": 3 * silence,  # the macOS name for TCP_KEEPIDLE
        "TCP_KEEPINTVL": silence,
        "TCP_KEEPCNT": 2,
    }
    for name, value in options.items():
        if hasattr(socket, name):
            with suppress(OSError):  # the system may lack an option that Python was built with
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sys.platform == "linux":
        # TCP doubles the delay before each retransmission, so a connection can stay silent for as
        # long again after an outage. Its client would replace it, at the cost of a handshake.
        with suppress(OSError):  # the option needs Linux 6.15, and accepts no less than a second
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, 1000)


def allow_rebinding(sock: socket.socket) -> None:
    """Let the socket bind a port despite recently closed connections, as Windows always does."""
    if sys.platform != "win32":  # on Windows, the option allows taking over a listener's port
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def forbid_rebinding(sock: socket.socket) -> None:
    """Keep other sockets from taking this listener's port, which only Windows would allow."""
    if sys.platform == "win32":
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)


def has_peer_closed(sock: socket.socket) -> bool:
    """Whether the peer is known to have closed the connection, without reading from it."""
    if sys.platform == "linux":
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _CLOSE_WAIT
    return False
