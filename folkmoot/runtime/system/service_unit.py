"""The systemd service that this process belongs to, as its control group shows."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from folkmoot.runtime.system.cgroups import read_text

ROOT = Path("/")
_MOUNTS = {"": ("", "unified"), "name=systemd": ("systemd",)}
"""Where systemd mounts each of its hierarchies below /sys/fs/cgroup, by the hierarchy's name in
/proc/self/cgroup."""


class ServiceUnit:
    """The processes of one service. To stop it, systemd signals and waits for all of them."""

    def __init__(self, group: Path) -> None:
        self._group = group

    @classmethod
    def current(cls) -> ServiceUnit | None:
        """Return this process's service, or None if it has none or cannot list its processes."""
        units = map(cls, _service_groups())
        return next((unit for unit in units if os.getpid() in unit.processes()), None)

    def processes(self) -> set[int]:
        """Return the IDs of the service's processes. The set is empty if they cannot be read."""
        return {
            int(pid)
            for group, _, _ in os.walk(self._group)
            for pid in read_text(Path(group, "cgroup.procs")).split()
        } - {0}  # a process in another PID namespace is listed as 0

    def has_only(self, argument: str) -> bool:
        """Whether every process of the service is known to have this command-line argument."""
        processes = self.processes()
        return os.getpid() in processes and all(
            argument in read_text(Path(f"/proc/{pid}/cmdline")).split("\0") for pid in processes
        )


def _service_groups() -> Iterator[Path]:
    """Yield the directories that could be the control group of this process's service."""
    top = ROOT / "sys/fs/cgroup"
    for line in read_text(ROOT / "proc/self/cgroup").splitlines():
        hierarchy, _, path = line.partition(":")[2].partition(":")
        group = PurePosixPath(path.lstrip("/"))
        # The process counts as a service only if its innermost systemd unit is one. A desktop's
        # terminal does not count: it is a .scope unit inside user@UID.service.
        units = [one for one in (group, *group.parents) if one.suffix in (".service", ".scope")]
        if units and units[0].suffix == ".service":
            yield from (top / mount / units[0] for mount in _MOUNTS.get(hierarchy, ()))
        elif line == "0::/" and "INVOCATION_ID" in os.environ and read_text(top / "cgroup.type"):
            # ProtectControlGroups=private shows the service as the root. The real root cgroup has
            # no `cgroup.type` file.
            yield top
