"""Makes a server independent of the installation that started it, which a deployment may remove.

To start quickly, a server imports only what serving needs. One that keeps running loads the rest in
a thread. If the installed package changes before then, the server reports that on its control
socket, so that a new client can replace the server.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.util import find_spec

import anyio

from folkmoot.runtime import loggers, native
from folkmoot.server.self_report import package_versions
from folkmoot.shared.layout import POLL_S

LOAD_DELAY_S = 10.0
"""The delay before the remaining modules are loaded. A short script's server exits sooner, and
never loads them.
"""
_MODULES = (
    "folkmoot.server.admin.owner",
    "folkmoot.server.admin.data_edits",
    "folkmoot.server.admin.data_views",
    "folkmoot.core.state.access.quotas",
    "folkmoot.core.state.resources.codecs",
    "folkmoot.core.state.resources.level_rules",
    "folkmoot.core.state.resources.placeholders",
    "folkmoot.primitives.values.typed_values",
    "ctypes",
)
_ENCRYPTION_MODULES = (
    "cryptography.hazmat.primitives.asymmetric.x25519",
    "cryptography.hazmat.primitives.ciphers.aead",
    "cryptography.hazmat.primitives.kdf.hkdf",
)


class Installation:
    """The files that this process runs from."""

    def __init__(self) -> None:
        self._identity = _identity()
        self._is_loading = self._is_loaded = False

    @property
    def is_lost(self) -> bool:
        """Whether the installation was removed or overwritten before it had been fully loaded."""
        return not self._is_loaded and _identity() != self._identity

    async def load_later(self) -> None:
        """Load the remaining modules after `LOAD_DELAY_S`, unless the package has changed."""
        await anyio.sleep(LOAD_DELAY_S)
        if not self.is_lost:
            await self.load()

    async def load(self) -> None:
        """Load every module and data file that a server can need. A failure is only logged."""
        if not (self._is_loading or self._is_loaded):
            self._is_loading = True
            try:
                native.new_thread(self._load, "folkmoot-loader").start()
            except RuntimeError:  # the process is at its limit of threads
                self._load()
        while self._is_loading:  # noqa: ASYNC110 - anyio would import its thread support
            await anyio.sleep(POLL_S)

    def _load(self) -> None:
        try:
            for name in _MODULES + (_ENCRYPTION_MODULES if "cryptography" in sys.modules else ()):
                import_module(name)
            if find_spec("psutil"):
                import_module("psutil")
            import_module("folkmoot.server.admin.app").load_pages()
            package_versions()
            self._is_loaded = not self.is_lost
        except Exception as error:  # noqa: BLE001 - serving does not depend on it
            loggers.server.warning("cannot load the console's files: %r", error)
        finally:
            self._is_loading = False


def _identity() -> tuple[int, int] | None:
    try:
        status = os.stat(__file__)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns
