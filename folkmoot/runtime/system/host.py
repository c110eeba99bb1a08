"""The host's load and memory use, and returning free memory to it."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from folkmoot.runtime.system.free_memory import FreeMemory

HAS_FIXED_MEMORY = sys.platform == "linux"
"""Whether free memory is a real limit. Other systems grow their swap space on demand."""


def usage() -> dict[str, float | None]:
    """Describe the host and this process. What the system does not report is None."""
    found: dict[str, float | None] = {
        "load": os.getloadavg()[0] if hasattr(os, "getloadavg") else None,
        "memory_free_bytes": FreeMemory(0)(),
        "resident_bytes": _bytes_in("/proc/self/status", "VmRSS"),
        "swapped_bytes": _bytes_in("/proc/self/status", "VmSwap"),
        "swap_bytes": _bytes_in("/proc/meminfo", "SwapTotal"),
        "may_swap": _may_swap(),
    }
    if sys.platform == "darwin" or sys.platform == "win32":
        import psutil

        found["memory_free_bytes"] = psutil.virtual_memory().available
        found["resident_bytes"] = psutil.Process().memory_info().rss
    return found


def trim_heap(peak_bytes_max: int) -> bool:
    """Ask glibc to return free pages to the system, and return whether it released any.

    Does nothing if the process's peak resident size exceeds `peak_bytes_max`.
    """
    if sys.platform == "linux":
        import ctypes
        import resource

        trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
        peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
        return trim is not None and peak_bytes <= peak_bytes_max and bool(trim(0))
    return False


def _may_swap() -> bool:
    """Whether the control group allows swapping. systemd's MemorySwapMax=0 forbids it."""
    with suppress(OSError, ValueError):
        group = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
        return Path("/sys/fs/cgroup", group, "memory.swap.max").read_text().strip() != "0"
    return True


def _bytes_in(file: str, name: str) -> int | None:
    with suppress(OSError, ValueError, IndexError):
        return int(Path(file).read_text().partition(f"{name}:")[2].split()[0]) << 10
    return None
