"""Relative paths given to `open()`, which keep their meaning if the working directory changes.

A path is made absolute in `open()`, but earlier releases did that at first use. A program that
changes directory in between may therefore have its files under the new working directory. That
location is used, with a warning, if it has the files and the location resolved in `open()` does
not.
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
    """Make a relative path absolute, unless it is empty or the working directory was deleted."""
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
    """Resolve a data directory at first use, allowing for a changed working directory."""
    return _choose(path, MANIFEST, "data")


def with_certificates(tls: TlsConfig) -> TlsConfig:
    """Resolve `tls.directory` at first use, allowing for a changed working directory."""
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
