"""Decides which users of this machine may use a loopback port that authenticates nobody.

Linux reports the owner of a connection's other end over netlink: see sock_diag(7). Where a sandbox
forbids netlink, the slower tables in /proc have the same information. macOS and Windows report no
owner, and gVisor and WSL 1 may not. A port admits every user there.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from folkmoot.core.errors import ConfigError

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
_ANY_STATE, _NO_COOKIE, _LISTENING = 0xFFFFFFFF, -1, 10
_REQUEST = struct.Struct("=IHH8x BB2xI 4s16s16s4xq")
"""`nlmsghdr`, then `inet_diag_req_v2` with its `inet_diag_sockid`."""
_RESPONSE = struct.Struct("=4xH10x xB62x II")
"""The type in `nlmsghdr`, then the state, user and inode in `inet_diag_msg`."""
_TABLES = Path("/proc/self/net")
_MAPPED_PREFIX = bytes(10) + b"\xff\xff"
_ROOT = 0

_Address = tuple[Any, ...]
_Lookup = Callable[[int, _Address, _Address], int | None]
"""Returns the user of the open TCP socket with this family, local address and remote address."""


class LocalUsers:
    """The users that a port admits: this process's user, root, and those in `others`.

    `others` are names or numeric IDs. Raises LookupError for a name that this machine lacks, and
    ConfigError if a sandbox hides the owners of sockets.
    """

    def __init__(self, others: Iterable[str] = ()) -> None:
        self._owner = _working_lookup() if sys.platform == "linux" else None
        self._admitted: set[int] = set()
        if sys.platform == "linux" and self._owner is not None:
            self._admitted = {os.geteuid(), _ROOT, *map(_user_id, others)}

    def refusal(self, accepted: Any) -> str:
        """Return why the client of an accepted socket is refused, or "" if it is admitted."""
        if self._owner is None:
            return ""
        user = None
        with suppress(OSError):
            user = self._owner(accepted.family, accepted.getpeername(), accepted.getsockname())
        if user in self._admitted:
            return ""
        rule = "this port authenticates nobody, so it admits only its own user and root"
        if user is None:
            return (
                f"{rule}, and it cannot identify this client's user. That is normal if the client "
                "has already closed the connection. Otherwise use TLS, or start it with --insecure"
            )
        return f"{rule}: to admit user {user}, start it with --allow-user {user}"


def _user_id(name: str) -> int:
    if sys.platform == "win32" or name.isdecimal():
        return int(name)
    import pwd

    try:
        return pwd.getpwnam(name).pw_uid
    except (KeyError, ValueError):
        raise LookupError(f"this machine has no user {name!r}") from None


def _working_lookup() -> _Lookup | None:
    """Return the fastest way to find a socket's owner, or None if the kernel reports no owners.

    This asks about a connection that is known to be open. A failed look-up of a client would prove
    nothing, because the client may have closed its socket to cause one.
    """
    try:
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()) as known,
        ):
            ends = known.family, known.getsockname(), known.getpeername()
            with suppress(OSError):
                if _owner_from_netlink(*ends) is not None:
                    return _owner_from_netlink
            return None if _owner_from_tables(*ends) is None else _owner_from_tables
    except OSError as error:
        raise ConfigError(
            f"this port authenticates nobody, and it cannot identify local users ({error}): add "
            "AF_NETLINK to the service's RestrictAddressFamilies=, require certificates or tokens, "
            "or pass --insecure to admit every user"
        ) from error


def _owner_from_tables(family: int, local: _Address, remote: _Address) -> int | None:
    hosts = [
        socket.inet_pton(family, one[0]).removeprefix(_MAPPED_PREFIX) for one in (local, remote)
    ]
    ports = local[1], remote[1]
    searches = [("tcp6", hosts)]
    if len(hosts[0]) == 4:  # a client can connect to an IPv4 address with a socket of either family
        searches = [("tcp", hosts), ("tcp6", [_MAPPED_PREFIX + host for host in hosts])]
    # A read can skip a row while other sockets close, so a miss is tried once more.
    for table, wanted in 2 * searches:
        ends = [*map(_as_listed, wanted, ports)]
        if table == "tcp6" and not (_TABLES / table).exists():  # the kernel has no IPv6
            continue
        with open(_TABLES / table, encoding="ascii") as lines:
            for row in map(str.split, lines):
                if row[1:3] == ends and row[9] != "0":  # a closed socket has no inode
                    return int(row[7])
    return None


def _as_listed(host: bytes, port: int) -> str:
    """Format an address as the tables do: the host as native 32-bit words, and then the port."""
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", host)) + f":{port:04X}"


def _owner_from_netlink(family: int, local: _Address, remote: _Address) -> int | None:
    if sys.platform != "linux":
        return None
    header = _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST
    ports = struct.pack("!HH", local[1], remote[1])
    hosts = [socket.inet_pton(family, one[0]) for one in (local, remote)]
    request = *header, family, socket.IPPROTO_TCP, _ANY_STATE, ports, *hosts, _NO_COOKIE
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_REQUEST.pack(*request))
        response = kernel.recv(4096, socket.MSG_DONTWAIT)  # `send` has queued it
    if len(response) < _RESPONSE.size:
        return None
    kind, state, user, inode = _RESPONSE.unpack_from(response)
    # A closed socket has no inode, and is reported as root's while its request can still be read.
    # If the connection is gone altogether, the kernel reports any listener on its port instead.
    is_open = kind == _SOCK_DIAG_BY_FAMILY and inode and state != _LISTENING
    return int(user) if is_open else None
