"""A disk that can fill up, fail and lose power: ext4 on a loop device over a file in memory.

Sealing that file makes the device refuse every write from that instant. What ext4 had only in its
cache never arrives, and fsync reports an I/O error. A seal works on files in memory alone, so no
mistake here can stop a real disk.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from pathlib import Path

from tests.testbeds.cells.system import CellFailed, run

SIZE_BYTES = 32 << 20
BLOCK_BYTES = 4096


class Disk:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._ballast = path / "ballast"
        self._witness = path / "witness"
        self._load(bytes(SIZE_BYTES))
        run("mkfs.ext4", "-q", "-m0", f"-b{BLOCK_BYTES}", self._image)
        self._mount()

    def _load(self, content: bytes) -> None:
        self._descriptor = os.memfd_create("disk", os.MFD_ALLOW_SEALING | os.MFD_CLOEXEC)
        self._image = Path(f"/proc/{os.getpid()}/fd/{self._descriptor}")
        self._image.write_bytes(content)

    def _mount(self) -> None:
        options = "loop,errors=remount-ro"
        run("mount", "--no-canonicalize", "-t", "ext4", "-o", options, self._image, self.path)

    def fill(self, leave_bytes: int = 0) -> None:
        usage = shutil.disk_usage(self.path)
        if not self.path.is_mount() or usage.total > SIZE_BYTES:
            raise CellFailed(f"{self.path} is not the cell's own disk, so it is not filled")
        try:
            with self._ballast.open("ab") as ballast:
                ballast.write(bytes(max(0, usage.free - leave_bytes)))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    def make_room(self) -> None:
        self._ballast.unlink()

    def write_witness(self) -> None:
        """Leave a write in the cache, for a power cut to lose."""
        with self._witness.open("wb", buffering=0) as witness:
            witness.write(b"synced")
            os.fsync(witness.fileno())
            os.pwrite(witness.fileno(), b"cached", 0)

    def has_lost_witness(self) -> bool:
        return self._witness.read_bytes() == b"synced"

    def disconnect(self) -> None:
        fcntl.fcntl(self._descriptor, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE)

    def reconnect(self) -> None:
        """Mount what had reached the device. It is a copy, because a seal cannot be removed."""
        run("umount", self.path)
        content = self._image.read_bytes()
        os.close(self._descriptor)
        self._load(content)
        self._mount()
