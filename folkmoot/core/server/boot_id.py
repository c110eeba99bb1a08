"""Identifies the origin of `CLOCK_BOOTTIME`, so that two processes can compare their readings."""

from __future__ import annotations

import hashlib
from pathlib import Path


def boot_id() -> bytes:
    """Return 16 bytes that change when the clock restarts, or none if the host does not tell.

    A container can shift the clock with a time namespace, so its offsets are part of the ID.
    """
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
        offsets = Path("/proc/self/timens_offsets")
        shift = offsets.read_bytes() if offsets.exists() else b""
    except OSError:
        return b""
    return hashlib.sha256(boot + shift).digest()[:16] if boot.strip() else b""
