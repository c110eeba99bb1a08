"""Estimates how much more memory this process can allocate.

Not pure: it reads /proc and /sys. `server/server.py` passes a `FreeMemory` to the replica,
which calls it once a second and after every few MiB written (core/replica/space_monitor.py). The
estimate starts from the smallest of these:

    the address space of the process    ulimit -v, less what is mapped
    each control group that it is in    its limit, less what is used apart from cached files
    the machine                         MemAvailable

When memory is low, the unused part of the process's own heap is added (`Heap`). Python reuses freed
memory but seldom returns it to the system, so a server that was once low would otherwise stay low
until it restarts. That memory may be too fragmented to use, so the addition is capped at the amount
that the system has left. The estimate is thus at most twice that amount: while it exceeds the
server's memory reserve, at least half of the reserve is really free.
"""

from __future__ import annotations

import ctypes
import functools
import mmap
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from folkmoot.runtime.system.cgroups import MemoryGroups, read_text

PAGE_BYTES = mmap.PAGESIZE
PAUSE_FACTOR = 100
"""After a heap measurement, the next one waits this many times as long as the measurement took.
Measuring takes about 15 ms per 150,000 free chunks.
"""

NEW_FACTOR = 1.05
"""`Heap` records a new peak when Python's part of the heap exceeds the last peak by this factor."""


class FreeMemory:
    """A callable that returns how many more bytes this process can allocate, or None if unknown."""

    def __init__(self, plenty_bytes: int, root: Path = Path("/")) -> None:
        """The process's unused heap is counted only if the system has less than `plenty_bytes`
        left.
        """
        self._plenty_bytes = plenty_bytes
        self._proc = root / "proc"
        self._groups = MemoryGroups(root)
        self._heap = Heap()
        self._own_bytes = 0
        self._count_at = 0.0

    def __call__(self) -> int | None:
        """Return the estimate, from a few small files in /proc and /sys. None except on Linux."""
        if sys.platform != "linux":  # macOS and Windows grow their swap space on demand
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
    """`struct mallinfo2` of glibc 2.33 and later. With other C libraries, all fields stay 0."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


class Heap:
    """Estimates the memory that this process has obtained from the system but is not using.

    - The C library allocates objects larger than 512 bytes, and reports its free bytes.
    - Python allocates the smaller objects, and reports only the number of blocks in use.

    Python's free bytes are estimated from how far that number has fallen since its heap last
    peaked. If the estimate is too high, the heap soon grows to a new peak, which corrects it.
    """

    def __init__(self) -> None:
        self._most_bytes = self._most_blocks = 0

    def free(self, private_bytes: int) -> int:
        """Return the unused bytes. `private_bytes` is the process's resident, unshared memory."""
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
