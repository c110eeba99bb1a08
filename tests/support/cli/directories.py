"""Real data directories for command-line tests, built without running a server.

They come from a `Members` cluster, and contain resource types that a standard server does not know.
"""

from __future__ import annotations

from pathlib import Path

import attrs

from tests.support.core.members import STORAGE, Members


def small_cluster(*, count: int = 1, keeps_log: bool = False) -> Members:
    """Return a cluster with a small snapshot, and a few log entries after it."""
    storage = attrs.evolve(STORAGE, log_keep_bytes=1 << 20) if keeps_log else STORAGE
    world = Members(count, storage).with_session()
    for at in range(60):
        world.put(f"k{at % 9}", at)
    world.do([["tally", "tally", 1, {}], "put_many", [[["a", 1], ["b", 2]]]])
    member = world.leader
    index = member.replica.multiplexer.index
    world.until(lambda: member.replica.compacting.request(index))
    for at in range(3):
        world.put("late", at)
    return world


def write_directory(path: Path, world: Members, node_id: int = 1) -> Path:
    """Close a member's log cleanly, and copy its in-memory files to `path`."""
    member = world[node_id]
    member.desk.store.close()
    for name, data in member.files.contents().items():
        file = path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
    return path


def contents(path: Path) -> dict[str, tuple[bytes, int]]:
    """Every file below a directory: its bytes and when it was changed."""
    return {
        str(file.relative_to(path)): (file.read_bytes(), file.stat().st_mtime_ns)
        for file in sorted(path.rglob("*"))
        if file.is_file()
    }
