"""The memory limits of this process's control group and its ancestors, in both cgroup versions."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

_UNLIMITED_BYTES = 1 << 62
"""Version 1 reports the absence of a limit as a number above this."""


class _Version(NamedTuple):
    controller: str
    """The controller's name in /proc/self/cgroup, and its usual directory in /sys/fs/cgroup."""
    limit_file: str
    usage_file: str
    stat_prefix: str
    """Selects the counters of memory.stat that include descendants."""


_V1 = _Version("memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_")
_V2 = _Version("", "memory.max", "memory.current", "")


class _Mount(NamedTuple):
    version: _Version
    group: str
    """The group that is mounted. In a container, it need not be the root."""
    directory: Path


class MemoryGroups:
    """Reads the limits on every call, because they can change while the process runs."""

    def __init__(self, root: Path) -> None:
        self._membership = root / "proc/self/cgroup"
        usual = [_Mount(one, "/", root / "sys/fs/cgroup" / one.controller) for one in (_V1, _V2)]
        self._mounts = [*_mounts(root), *usual]

    def free_bytes(self) -> Iterator[int]:
        """Yield the bytes available under each memory limit. The page cache counts as available."""
        for line in read_text(self._membership).splitlines():
            controllers, _, path = line.partition(":")[2].partition(":")
            group = PurePosixPath(path)
            for version, top, directory in self._mounts:
                if version.controller in controllers.split(",") and group.is_relative_to(top):
                    own = group.relative_to(top)
                    yield from _free_in(version, [directory / one for one in (own, *own.parents)])
                    break


def _mounts(root: Path) -> Iterator[_Mount]:
    """Yield the cgroup mounts, the latest first, because a later mount hides earlier ones."""
    for line in reversed(read_text(root / "proc/self/mountinfo").splitlines()):
        place, _, source = line.partition(" - ")
        kind, options = source.partition(" ")[0], source.rpartition(" ")[2].split(",")
        if kind == "cgroup2" or (kind == "cgroup" and "memory" in options):
            group, directory = (
                re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), one)
                for one in place.split()[3:5]
            )
            yield _Mount(_V2 if kind == "cgroup2" else _V1, group, root / directory.lstrip("/"))


def _free_in(version: _Version, groups: list[Path]) -> Iterator[int]:
    """Yield the bytes available in each limited group. `groups` starts with the innermost one."""
    is_innermost = True
    for group in groups:
        text = read_text(group / version.limit_file).strip()
        if not text.isdecimal():
            continue
        limit = int(text)
        # The hierarchical limit also covers ancestor groups that are hidden from a container.
        if version is _V1 and is_innermost:
            limit = min(limit, _stat(group).get("hierarchical_memory_limit", limit))
        elif version is _V1 and read_text(group / "memory.use_hierarchy").strip() == "0":
            return
        is_innermost = False
        if limit < _UNLIMITED_BYTES:
            stat, prefix = _stat(group), version.stat_prefix
            cached = stat.get(f"{prefix}inactive_file", 0) + stat.get(f"{prefix}active_file", 0)
            cached += stat.get("slab_reclaimable", 0)  # version 1 does not report it
            yield limit - max(int(read_text(group / version.usage_file) or 0) - cached, 0)


def _stat(group: Path) -> dict[str, int]:
    pairs = (line.partition(" ") for line in read_text(group / "memory.stat").splitlines())
    return {name: int(value) for name, _, value in pairs if value.isdecimal()}


def read_text(path: Path) -> str:
    """Read a file of /proc or /sys. Return an empty string if it is missing or unreadable."""
    try:
        return path.read_text(errors="surrogateescape")
    except OSError:
        return ""
