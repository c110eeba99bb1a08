"""Server processes that a benchmark starts, and what the kernel says of them.

Ended by their own ids only.
"""

from __future__ import annotations

import os
import platform
import re
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path

from folkmoot.cli.local.ports import HOST as HOST
from folkmoot.cli.local.ports import free_ports as free_ports

_PAGE = os.sysconf("SC_PAGE_SIZE")


def supervised(command: list[str]) -> list[str]:
    """Wrap a command so that it cannot outlive the calling thread, even after SIGKILL."""
    wrapper = Path(__file__).with_name("child.py")
    return [sys.executable, "-IS", str(wrapper), str(os.getpid()), *command]


@contextmanager
def client_process(command: list[str]) -> Iterator[subprocess.Popen[str]]:
    """Start a process with piped input and output, and kill it at the end of the block."""
    with subprocess.Popen(
        supervised(command),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as child:
        try:
            yield child
        finally:
            child.kill()


class Processes:
    """A few children, by number."""

    def __init__(self, logs: Path) -> None:
        self._logs = logs
        self.children: dict[int, subprocess.Popen[bytes]] = {}
        logs.mkdir(parents=True, exist_ok=True)

    def start(self, number: int, command: list[str], env: dict[str, str] | None = None) -> None:
        with (self._logs / f"{number}.log").open("ab") as log:
            self.children[number] = subprocess.Popen(
                supervised(command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=env,
                start_new_session=True,
            )

    def kill(self, number: int) -> None:
        """SIGKILL."""
        child = self.children.pop(number)
        child.kill()
        child.wait()

    def kill_all(self) -> None:
        for number in list(self.children):
            self.kill(number)

    def stop(self) -> None:
        for child in self.children.values():
            child.terminate()
        for child in self.children.values():
            try:
                child.wait(10)
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()
        self.children.clear()

    def cpu_s(self) -> float:
        """CPU seconds that all children have used."""
        return sum(cpu_s(child.pid) for child in self.children.values())

    def rss_mib(self) -> list[float]:
        """Resident memory of each child, MiB."""
        return [rss_mib(child.pid) for _, child in sorted(self.children.items())]

    def idle_percent(self, seconds: float = 5.0) -> float:
        """Percent of one core that one child uses while nobody asks anything of it, the mean over
        all.
        """
        before = self.cpu_s()
        time.sleep(seconds)
        return round((self.cpu_s() - before) / seconds / max(1, len(self.children)) * 100, 2)


def cpu_s(pid: int) -> float:
    """Read a process's CPU clock, which is more precise than the ticks in /proc."""
    return time.clock_gettime(~pid << 3 | 2)  # the ID that clock_getcpuclockid() returns on Linux


def processor_name() -> str:
    found = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    return found[1] if found else platform.machine()


def busy_percent(seconds: float = 0.5) -> int:
    """Sample how busy the host's cores are."""

    def idle_s() -> float:
        return float(Path("/proc/uptime").read_text().split()[1]) / (os.cpu_count() or 1)

    before = idle_s()
    time.sleep(seconds)
    return max(0, round(100 * (1 - (idle_s() - before) / seconds)))


def python_build() -> str:
    # Debian's sysconfig describes its shared library, and not the executable, which has PGO.
    if "deb_system" in sysconfig.get_scheme_names():
        return "Debian's build"
    has_pgo = "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
    return "built with PGO" if has_pgo else "built without PGO"


def host_settings() -> dict[str, object]:
    """Describe the conditions of a run that starts now."""
    return {
        "date": time.strftime("%Y-%m-%d", time.gmtime()),
        "cores": len(os.sched_getaffinity(0)),
        "processor": processor_name(),
        "busy_percent": busy_percent(),
        "python": platform.python_version(),
        "build": python_build(),
        "uvloop": find_spec("uvloop") is not None,
    }


def rss_mib(pid: int) -> float:
    return round(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE / 2**20, 1)
