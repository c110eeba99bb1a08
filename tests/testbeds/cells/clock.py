"""The controls of one server's clocks, which `clock.c` obeys inside the server."""

from __future__ import annotations

import ctypes
import mmap
from pathlib import Path

from tests.testbeds.cells.system import run


class Setting(ctypes.Structure):
    _fields_ = tuple(
        (name, ctypes.c_double) for name in ("rate", "monotonic_jump_s", "wall_jump_s")
    )


class Clock:
    def __init__(self, path: Path) -> None:
        library = path.with_name("clock.so")
        if not library.exists():
            run("cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c"))
        self.environment = {"LD_PRELOAD": str(library), "CELL_CLOCK": str(path)}
        path.write_bytes(bytes(Setting(rate=1)))
        with path.open("r+b") as file:
            self.setting = Setting.from_buffer(mmap.mmap(file.fileno(), 0))
