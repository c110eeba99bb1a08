"""The memory that this process may still take, as far as the system says.

Not pure: it reads /proc and /sys. `core/server/server.py` hands it to the replica, which asks once
a second and every few MiB written (core/replica/space_monitor.py). It is the least of what these
leave:

    the address space of the process    ulimit -v, less what is mapped
    each control group that it is in    its limit, less what is used apart from cached files
    the machine                         MemAvailable

What the process itself has free is added (`Heap`). Python seldom gives back what was deleted, but
uses it again: without this a server that was once low would stay so until it is restarted. As it
may not fit what comes next, it counts for no more than the system leaves: so half of the reserve is
never written away.
"""

from __future__ import annotations

import ctypes
import functools
import mmap
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from folkmoot.system.cgroups import MemoryGroups, read_text

PAGE_BYTES = mmap.PAGESIZE
PAUSE_FACTOR = 100
"""Counting what the process has free takes at most one part in so many of the time: 15 ms for each
150,000 gaps between what is in use."""

NEW_FACTOR = 1.05
"""Python's part of the heap is measured anew when it is this many times what it was."""


class FreeMemory:
    """Answers how many more bytes this process may take; None where the system does not say."""

    def __init__(self, plenty_bytes: int, root: Path = Path("/")) -> None:
        """What the process itself has free is counted where the system leaves less than this."""
        self._plenty_bytes = plenty_bytes
        self._proc = root / "proc"
        self._groups = MemoryGroups(root)
        self._heap = Heap()
        self._own_bytes = 0
        self._count_at = 0.0

    def __call__(self) -> int | None:
        """Look. Costs a few reads of small files that the kernel makes up."""
        if sys.platform != "linux":  # the others grow their swap space on demand
            return None
        left = min(
            [*self._of_address_space(), *self._groups.free_bytes(), *self._of_machine()],
            default=None,
        )
        if left is None or left >= self._plenty_bytes:
            return left
        left = max(left, 0)
        return left + min(self._own(), left)

    def _own(self) -> int:
        begun = time.monotonic()
        if begun >= self._count_at:
            _, resident, shared, *_ = read_text(self._proc / "self/statm").split()
            self._own_bytes = self._heap.free((int(resident) - int(shared)) * PAGE_BYTES)
            ended = time.monotonic()
            self._count_at = ended + PAUSE_FACTOR * (ended - begun)
        return self._own_bytes

    def _of_address_space(self) -> Iterator[int]:
        if sys.platform == "win32":
            return
        import resource

        limit, _ = resource.getrlimit(resource.RLIMIT_AS)
        mapped = read_text(self._proc / "self/statm").split()
        if limit != resource.RLIM_INFINITY and mapped:
            yield limit - int(mapped[0]) * PAGE_BYTES

    def _of_machine(self) -> Iterator[int]:
        for line in read_text(self._proc / "meminfo").splitlines():
            if line.startswith("MemAvailable:"):
                yield int(line.split()[1]) << 10


# --- the process itself ---------------------------------------------------------------------------


class _HeapInfo(ctypes.Structure):
    """`struct mallinfo2` of glibc 2.33 and later; other C libraries say nothing."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


class Heap:
    """Memory that this process has taken and does not use.

    - The C library has what is larger than 512 bytes, and says how much of it is free.
    - Python has the rest, and says only how many blocks are in use: where they are fewer than when
      it had taken the most, the others are free. If that is wrong it soon takes more than it ever
      had, and is measured anew.
    """

    def __init__(self) -> None:
        self._most_bytes = self._most_blocks = 0

    def free(self, private_bytes: int) -> int:
        """Count it; `private_bytes` are those that the process has in memory for itself alone."""
        look = _heap_info()
        info = _HeapInfo() if look is None else look()
        return int(info.fordblks) + self._free_of_python(
            private_bytes - int(info.arena + info.hblkhd), sys.getallocatedblocks()
        )

    def _free_of_python(self, size_bytes: int, blocks: int) -> int:
        if size_bytes > self._most_bytes * NEW_FACTOR:
            self._most_bytes, self._most_blocks = size_bytes, blocks
        return max(size_bytes - self._most_bytes * blocks // max(self._most_blocks, 1), 0)


@functools.cache
def _heap_info() -> Callable[[], _HeapInfo] | None:
    function = getattr(ctypes.CDLL(None), "mallinfo2", None)
    if function is not None:
        function.restype = _HeapInfo
    return function
