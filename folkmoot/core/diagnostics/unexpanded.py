"""Warns of a new directory whose path contains a `~` or `$NAME` that no shell has expanded.

Paths are never expanded here, because a store that was created under such a name must still open.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from folkmoot.core.diagnostics import loggers

_UNEXPANDED = re.compile(r"^~|\$\{?[A-Za-z_]")


def unexpanded_warning(directory: str | os.PathLike[str] | None) -> str:
    """Return the warning to give before `directory` is created, or "" if none is needed.

    An existing parent counts only below the working directory, where an earlier mistake left it.
    """
    with suppress(OSError):  # the attempt to create the directory reports this
        path = Path(directory or "").absolute()
        for one in (path, *path.parents):
            if not _UNEXPANDED.search(one.name) or path.exists():
                continue
            if not one.exists() or Path.cwd() in one.parents:
                return (
                    f"{one.name!r} is not expanded, so the new directory is {path}. Write the full "
                    "path if you meant another place"
                )
    return ""


def log_if_unexpanded(directory: str | os.PathLike[str] | None) -> None:
    """Log the result of `unexpanded_warning`, if there is one."""
    if warning := unexpanded_warning(directory):
        loggers.general.warning("%s", warning, extra={"folkmoot_event": "directory"})
