"""Decides which users of this machine may use a loopback port that authenticates nobody.

Linux reports the owner of a connection's other end: see sock_diag(7). macOS and Windows do not, and
nor do gVisor and WSL 1. A port admits every user there.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
_ANY_STATE, _NO_COOKIE, _LISTENING = 0xFFFFFFFF, -1, 10
_REQUEST = struct.Struct("=IHH8x BB2xI 4s16s16s4xq")
"""`nlmsghdr`, then `inet_diag_req_v2` with its `inet_diag_sockid`."""
_RESPONSE = struct.Struct("=4xH10x xB62x II")
"""The type in `nlmsghdr`, then the state, user and inode in `inet_diag_msg`."""
_ROOT = 0


class LocalUsers:
    """The users that a port admits: this process's user, root, and those in `others`.

    `others` are names or numeric IDs. Raises LookupError for a name that this machine lacks.
    """

    def __init__(self, others: Iterable[str] = ()) -> None:
        self._admitted: set[int] | None = None
        if sys.platform == "linux" and _reports_owners():
            self._admitted = {os.geteuid(), _ROOT, *map(_user_id, others)}

    def refusal(self, accepted: Any) -> str:
        """Return why the client of an accepted socket is refused, or "" if it is admitted."""
        if self._admitted is None:
            return ""
        user = None
        with suppress(OSError):
            user = _owner(accepted.family, accepted.getpeername(), accepted.getsockname())
        if user in self._admitted:
            return ""
        rule = "this port authenticates nobody, so it admits only its own user and root"
        if user is None:
            return f"{rule}, and it cannot identify yours: use TLS, or start it with --insecure"
        return f"{rule}: to admit user {user}, start it with --allow-user {user}"


def _user_id(name: str) -> int:
    if sys.platform == "win32" or name.isdecimal():
        return int(name)
    import pwd

    try:
        return pwd.getpwnam(name).pw_uid
    except (KeyError, ValueError):
        raise LookupError(f"this machine has no user {name!r}") from None


def _reports_owners() -> bool:
    """Return whether the kernel can name the owner of a socket that is known to exist.

    A failed look-up alone would not show that: the client may have closed its socket to cause one.
    """
    with suppress(OSError), socket.create_server(("127.0.0.1", 0)) as known:
        return _owner(known.family, known.getsockname(), ("127.0.0.1", 0)) is not None
    return False


def _owner(family: int, local: tuple[Any, ...], remote: tuple[Any, ...]) -> int | None:
    """Return the user of the open TCP socket with these addresses. Port 0 stands for a listener."""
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
    is_open = kind == _SOCK_DIAG_BY_FAMILY and inode and (state == _LISTENING) == (remote[1] == 0)
    return int(user) if is_open else None
