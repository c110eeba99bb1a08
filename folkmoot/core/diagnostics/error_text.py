"""Describing an error of the operating system in the same words everywhere.

Pure: no I/O.
"""

from __future__ import annotations

import errno
from os import strerror

_WINSOCK_FIRST = 10_000
_WINSOCK = {
    errno.EADDRINUSE: "Address already in use",
    errno.EADDRNOTAVAIL: "Cannot assign requested address",
    errno.ECONNABORTED: "Software caused connection abort",
    errno.ECONNRESET: "Connection reset by peer",
    errno.EHOSTUNREACH: "No route to host",
    errno.ENETUNREACH: "Network is unreachable",
    errno.ETIMEDOUT: "Connection timed out",
}


def error_text(error: OSError) -> str:
    """Describe an error like `os.strerror`, but also handle Winsock and Win32 error numbers."""
    number = error.errno or 0
    if number < _WINSOCK_FIRST and not getattr(error, "winerror", None):
        return strerror(number)
    if isinstance(error, ConnectionRefusedError):  # Winsock and Win32 each have a number for it
        return "Connection refused"
    return _WINSOCK.get(number) or error.strerror or f"error {number}"
