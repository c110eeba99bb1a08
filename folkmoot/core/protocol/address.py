"""Parsing and formatting of addresses ("host:port", "[::1]:port") and of socket errors.

Pure: no I/O. Names are resolved in `transport/resolver.py`.
"""

from __future__ import annotations

import errno
import ipaddress
from functools import lru_cache
from socket import gaierror

from folkmoot.core.diagnostics.error_text import error_text
from folkmoot.core.errors import ConfigError

PORT_MAX = 65_535
_PORT_DIGITS = 5


def parse_address(address: str) -> tuple[str, int]:
    """Split `address` into host and port; the host comes without brackets.

    Port 0 means "any free one" when listening. Raises ConfigError naming the address and what is
    wrong with it.
    """
    host, colon, port_text = address.rpartition(":")
    if not colon:
        raise ConfigError(f"address {address!r} has no port: write host:port, as in 127.0.0.1:7001")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ConfigError(f"address {address!r}: an IPv6 address needs brackets, as in [::1]:7001")
    if not host or " " in host or not host.isprintable():
        raise ConfigError(
            f"address {address!r} has no host: write host:port; 0.0.0.0 is every interface"
        )
    is_number = port_text.isascii() and port_text.isdigit() and len(port_text) <= _PORT_DIGITS
    if not is_number or int(port_text) > PORT_MAX:
        raise ConfigError(
            f"address {address!r}: port {port_text!r} is not a number from 0 to {PORT_MAX}"
        )
    return host, int(port_text)


def check_reachable(address: str) -> None:
    """Raise ConfigError if `address` is malformed or has port 0, which cannot be connected to."""
    if parse_address(address)[1] == 0:
        raise ConfigError(
            f"address {address!r} needs a port other than 0, so that others can connect"
        )


def format_address(host: str, port: int) -> str:
    """Join host and port so that `parse_address` takes them apart again."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def printable(socket_name: object) -> str:
    """Format the result of `getpeername` or `getsockname`."""
    if isinstance(socket_name, tuple) and len(socket_name) >= 2:
        return format_address(str(socket_name[0]), int(socket_name[1]))
    return str(socket_name) if socket_name else "unknown"


def origin_of(remote: str) -> str:
    """Return the key under which a remote address counts towards per-origin limits.

    This is the host. For IPv6 it is the /64 network, because one host usually controls all of it.
    """
    return _origin_of_host(remote.rpartition(":")[0].strip("[]") or remote)


@lru_cache(maxsize=1024)
def _origin_of_host(host: str) -> str:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    if isinstance(address, ipaddress.IPv4Address):
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(ipaddress.IPv6Network((int(address) >> 64 << 64, 64)))


def cause_of(error: BaseException) -> str:
    """Return a readable reason for a connection or socket failure.

    Libraries wrap, chain or group the operating system's errors. This reports the first underlying
    one, which is the most useful to the user.
    """
    found = os_error_of(error)
    if isinstance(found, gaierror):
        return f"the name cannot be resolved ({found.strerror})"
    if found is not None and found.errno is not None and found.errno in errno.errorcode:
        return error_text(found)
    if isinstance(error, UnicodeError):
        return "the name cannot be resolved (it is not a valid host name)"
    return str(found or error) or type(error).__name__


def os_error_of(error: BaseException | None) -> OSError | None:
    """Find the error of the operating system in `error`, its causes, or its group."""
    while error is not None:
        if isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        elif isinstance(error, OSError) and error.errno is not None:
            return error
        else:
            error = error.__cause__ or error.__context__
    return None
