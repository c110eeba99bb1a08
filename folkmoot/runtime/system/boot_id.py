"""Identifies the origin of `boot_clock`, so that two processes can compare their readings."""

from __future__ import annotations

import hashlib
import sys
from contextlib import suppress
from pathlib import Path


def boot_id() -> bytes:
    """Return 16 bytes that change when `boot_clock` restarts, or b"" if the host has no boot ID.

    A container can shift the clock with a time namespace, so its offsets are part of the ID.
    """
    try:
        offsets = Path("/proc/self/timens_offsets")
        shift = offsets.read_bytes() if sys.platform == "linux" and offsets.exists() else b""
    except OSError:
        return b""
    boot = boot_name()
    return hashlib.sha256(f"{boot}\n".encode() + shift).digest()[:16] if boot else b""


def boot_name() -> str:
    """Return the UUID that the kernel chose at boot. It is empty on Windows, or if unreadable."""
    if sys.platform == "darwin":
        from ctypes import CDLL, byref, c_size_t, create_string_buffer

        name = create_string_buffer(64)
        size = byref(c_size_t(len(name)))
        if not CDLL(None).sysctlbyname(b"kern.bootsessionuuid", name, size, None, c_size_t(0)):
            return name.value.decode()
    elif sys.platform == "linux":
        with suppress(OSError):
            return Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
    return ""
