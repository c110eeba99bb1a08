"""What Linux says of the memory that a process may still take."""

from __future__ import annotations

import resource
import sys
from pathlib import Path

import pytest

from folkmoot.runtime.system.free_memory import FreeMemory, Heap

MIB = 1 << 20
PAGE = resource.getpagesize()


class System:
    """/proc and /sys of a computer, as far as they are looked at."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.write("proc/self/cgroup", "1:name=systemd:/x\n0::/apps/one\n")
        self.write("proc/self/statm", f"{300 * MIB // PAGE} 5 5 5 0 5 0\n")
        self.write("proc/meminfo", f"MemTotal: 9 kB\nMemAvailable:   {900 * 1024} kB\n")

    def write(self, path: str, text: str) -> None:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def group(self, path: str, limit: str, used: int, cached: int = 0) -> None:
        """Make a control group; sizes in MiB."""
        below = f"sys/fs/cgroup{path}"
        self.write(f"{below}/memory.max", f"{limit}\n")
        self.write(f"{below}/memory.current", f"{(used + cached) * MIB}\n")
        halves = cached * MIB // 2
        stat = f"anon {used * MIB}\ninactive_file {halves}\nactive_file {halves}\n"
        self.write(f"{below}/memory.stat", stat)

    def look(self, plenty_mib: int = 0) -> float | None:
        found = FreeMemory(plenty_mib * MIB, self.root)()
        return None if found is None else found / MIB


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> System:
    monkeypatch.setattr(Heap, "free", lambda self, private_bytes: 7 * MIB)
    limit_address_space(monkeypatch, resource.RLIM_INFINITY)
    return System(tmp_path)


def limit_address_space(monkeypatch: pytest.MonkeyPatch, limit: int) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, resource.RLIM_INFINITY))


def test_without_limits_it_is_what_the_machine_has_available(system: System) -> None:
    assert system.look() == 900


def test_reclaimable_kernel_cache_is_free(system: System) -> None:
    system.write("proc/self/cgroup", "0::/app\n")
    system.group("/app", str(500 * MIB), 490)
    before = system.look()
    system.write("sys/fs/cgroup/app/memory.stat", f"slab_reclaimable {300 * MIB}\n")
    assert system.look() - before == 300


def test_the_address_space_counts_less_what_is_mapped(
    system: System, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_address_space(monkeypatch, 800 * MIB)
    assert system.look() == 500


def test_files_that_a_group_has_cached_are_free(system: System) -> None:
    """Else a server would be out of memory as soon as it has written as much as it may take."""
    system.group("/apps/one", str(512 * MIB), used=100, cached=410)
    assert system.look() == 412


def test_the_groups_above_count_as_well(system: System) -> None:
    system.group("/apps/one", "max", used=100)
    system.group("/apps", str(600 * MIB), used=500)
    assert system.look() == 100


def test_in_a_container_its_own_group_is_at_the_root(system: System) -> None:
    system.group("", str(256 * MIB), used=56)
    assert system.look() == 200


@pytest.mark.parametrize(
    ("mount", "groups", "free"),
    [
        # Each group has a limit, the lowest limit that applies to it, and its usage.
        ("/ /sys/fs/cgroup/memory", {"a/b": (None, None, 50)}, 900),
        ("/ /sys/fs/cgroup/memory", {"a/b": (200, 200, 50)}, 150),
        ("/ /sys/fs/cgroup/memory", {"a/b": (None, 600, 50), "a": (600, 600, 500)}, 100),
        ("/a/b /sys/fs/cgroup/memory", {"": (200, 200, 50)}, 150),
        ("/a/b /sys/fs/cgroup/memory", {"": (None, 300, 50)}, 250),
        ("/a /sys/fs/cgroup/memory", {"b": (200, 200, 50), "": (600, 600, 70)}, 150),
        (r"/ /my\040groups", {"a/b": (200, 200, 50)}, 150),
    ],
    ids=["none", "own", "parent", "container", "hidden parent", "nested", "mounted elsewhere"],
)
def test_version_1_limits(system, mount, groups, free):
    system.write("proc/self/cgroup", "5:pids:/other\n4:cpu,memory:/a/b\n0::/\n")
    system.write("proc/self/mountinfo", f"40 36 0:36 {mount} rw - cgroup cgroup rw,cpu,memory\n")
    top = mount.split()[1][1:].replace(r"\040", " ")
    for path, sizes in groups.items():
        limit, lowest, used = (2**63 - 4096 if one is None else one * MIB for one in sizes)
        stat = f"inactive_file 0\ntotal_inactive_file {MIB}\nhierarchical_memory_limit {lowest}"
        files = {"limit_in_bytes": limit, "usage_in_bytes": used + MIB, "stat": stat}
        for name, text in files.items():
            system.write(f"{top}/{path}/memory.{name}", f"{text}\n")
    assert system.look() == free


def test_version_2_mounted_beside_version_1(system):
    system.write("proc/self/mountinfo", "4 3 0:4 / /sys/fs/cgroup/unified rw - cgroup2 none rw\n")
    system.group("/unified/apps", str(600 * MIB), used=500)
    assert system.look() == 100


def test_free_heap_space_counts_when_system_memory_is_low(system: System) -> None:
    """Else a server that was low once would stay so: Python keeps what was deleted."""
    assert system.look(plenty_mib=900) == 900
    assert system.look(plenty_mib=901) == 907


def test_free_heap_space_counts_at_most_as_much_as_free_system_memory(
    system: System,
) -> None:
    """It may not fit what comes next: many small gaps are no room for one large value."""
    system.group("", str(256 * MIB), used=252)
    assert system.look(plenty_mib=100) == 8
    system.group("", str(256 * MIB), used=300)
    assert system.look(plenty_mib=100) == 0


def test_blocks_that_python_has_freed_are_free_until_it_takes_more_than_ever() -> None:
    heap = Heap()
    found = [
        heap._free_of_python(size_bytes, blocks)
        for size_bytes, blocks in (
            (1000, 100),
            (1000, 60),
            (900, 60),
            (1040, 60),
            (1100, 60),
            (1100, 30),
        )
    ]
    assert found == [0, 400, 300, 440, 0, 550]


def test_deleted_objects_count_as_free_heap_space() -> None:
    heap, values = Heap(), [bytes(3000) for _ in range(10_000)]
    before = heap.free(0)
    kept = values[::100]
    del values
    assert heap.free(0) - before > 20 * MIB or sys.platform != "linux", len(kept)


def test_another_system_says_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    limit_address_space(monkeypatch, 800 * MIB)
    assert FreeMemory(1, tmp_path)() is None
