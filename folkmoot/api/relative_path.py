"""Relative paths given to `open()`, which keep their meaning if the working directory changes.

Earlier releases resolved them at first use. A program that changes directory in between may have
its files at that second location, so they are still found there.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import attrs

from folkmoot.core.config import TlsConfig
from folkmoot.core.diagnostics import loggers
from folkmoot.core.storage.layout import MANIFEST


class _Anchored(str):
    """An absolute path that remembers the relative path that it came from."""

    relative: str


def anchored(path: str) -> str:
    """Return a path that does not depend on the working directory, if there is one."""
    if path and not os.path.isabs(path):
        with suppress(FileNotFoundError):  # the working directory was deleted
            found = _Anchored(Path(path).absolute())
            found.relative = path
            return found
    return path


def as_given(path: str) -> str:
    """Return a result of `anchored` as the program wrote it."""
    return path.relative if isinstance(path, _Anchored) else path


def data_directory(path: str) -> str:
    """Return the data directory to use for a result of `anchored`, at first use."""
    return _choose(path, MANIFEST, "data")


def with_certificates(tls: TlsConfig) -> TlsConfig:
    """Return the TLS settings to use if their directory is a result of `anchored`, at first use."""
    return attrs.evolve(tls, directory=_choose(tls.directory, "ca.crt", "certificates"))


def _choose(path: str, marker: str, contents: str) -> str:
    if not isinstance(path, _Anchored):
        return path
    at_open, now = str(path), str(anchored(path.relative))
    if os.path.realpath(now) == os.path.realpath(at_open) or not _has(now, marker):
        return at_open
    chosen = at_open if _has(at_open, marker) else now
    loggers.general.warning(
        "%r meant %s at open(), and means %s now that the working directory has changed; using %s "
        "(%s %s). Pass an absolute path to open()",
        *(path.relative, at_open, now, chosen),
        *("both hold" if chosen == at_open else "only that one holds", contents),
        extra={"folkmoot_event": "directory"},
    )
    return chosen


def _has(directory: str, name: str) -> bool:
    return os.path.exists(os.path.join(directory, name))
