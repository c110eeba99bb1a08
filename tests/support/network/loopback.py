"""A mock resolver and unresponsive addresses, all on loopback."""

import socket
from contextlib import contextmanager

from folkmoot.transport.resolver import is_ip_address

_getaddrinfo = socket.getaddrinfo


def mock_getaddrinfo(look_up):
    """Return a `socket.getaddrinfo` that gets a name's IP addresses from `look_up(name)`."""

    def getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):
        host = (host if isinstance(host, bytes) else host.encode("idna")).decode()
        is_numeric = is_ip_address(host) or flags & socket.AI_NUMERICHOST
        found = [host] if is_numeric else look_up(host)
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "unknown to the mock resolver")
        rest = port, family, type, proto, socket.AI_NUMERICHOST
        return [info for ip in found for info in _getaddrinfo(ip, *rest)]

    return getaddrinfo


@contextmanager
def black_hole(ip, port):
    """Drop connection attempts, like a dead host. Linux does so when the backlog is full."""
    with socket.create_server((ip, port), backlog=0), socket.create_connection((ip, port)):
        yield
