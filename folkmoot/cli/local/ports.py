"""Reserving loopback ports for servers that have not started yet, or are being restarted.

A socket that is bound but does not listen keeps the kernel from giving its port to a `bind` to
port 0 or to an outgoing connection. On Linux, a server can still listen there if both sockets have
SO_REUSEADDR, and connections are refused while none does. Other systems allow no second socket, so
there a port is only known to have been free.
"""

from __future__ import annotations

import atexit
import socket
from contextlib import ExitStack

from folkmoot.runtime.system.socket_options import CAN_RESERVE_PORTS, allow_rebinding

HOST = "127.0.0.1"


class Reservation(ExitStack):
    """Ports that stay reserved until this is closed."""

    def pick(self, count: int) -> list[int]:
        """Reserve any `count` free ports."""
        with ExitStack() as stack:
            sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
            ports = [_bind(one, 0) for one in sockets]
            self._keep(stack)
        return ports

    def add(self, port: int, *, exclusive: bool = False) -> bool:
        """Reserve a particular port. Return False if it is in use.

        `exclusive` also counts other reservations and recently closed connections as use.
        """
        with ExitStack() as stack:
            sock = stack.enter_context(socket.socket())
            if not exclusive:
                allow_rebinding(sock)
            try:
                _bind(sock, port)
            except (OSError, OverflowError):
                return False
            self._keep(stack)
        return True

    def _keep(self, sockets: ExitStack) -> None:
        if CAN_RESERVE_PORTS:
            self.enter_context(sockets.pop_all())


def _bind(sock: socket.socket, port: int) -> int:
    sock.bind((HOST, port))
    allow_rebinding(sock)
    return int(sock.getsockname()[1])


until_exit = Reservation()
atexit.register(until_exit.close)


def free_ports(count: int) -> list[int]:
    """Reserve any `count` free ports until this process exits."""
    return until_exit.pick(count)
