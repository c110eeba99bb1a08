"""The rules for creating a directory whose path a user gave. Clients import this module too."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

from folkmoot.core.errors import ConfigError
from folkmoot.runtime import data_layout
from folkmoot.runtime.system.ownership import make_private, open_inheriting

IGNORE_ALL = b"# Created by Folkmoot: this directory holds stored data.\n*\n"
"""The content of a new store's `.gitignore`."""
_STRAY_TEXT = {
    r"[\r\n]": "has a line end, as from a file with Windows line ends",
    r"[ \t]#": "has what looks like a comment",
    r"^~": "starts with ~, which is not expanded",
    r"\$[{(]?[A-Za-z_]|^%[A-Za-z_]\w*%$": "has a variable, which is not expanded",
    r"\?\w+=": "has what looks like an option, which a path cannot take",
    r"^\s|\s$": "starts or ends with a space",
}
"""What shells and readers of environment files leave in a name, and how the error describes it."""


def check_path(directory: str | os.PathLike[str] | None) -> None:
    """Raise ConfigError if a part of the path does not exist yet, and has stray text in its name.

    Creating it would give this process another store than the processes whose path is clean. The
    text is never expanded or removed, because a directory that has such a name must still open.
    """
    path = Path(directory or "")
    for part in takewhile(lambda one: not os.path.lexists(one), (path, *path.parents)):
        for pattern, problem in _STRAY_TEXT.items():
            if re.search(pattern, part.name):
                raise ConfigError(
                    f"the directory {str(path)!r} is not created, because {part.name!r} {problem}: "
                    "correct the path, or create the directory yourself if that name is intended"
                )


def claim_if_empty(root: Path) -> None:
    """Make an empty directory private, and have git ignore it, because it is about to be a store.

    If another user owns it, as with a mounted volume, it keeps its mode, but new files are still
    private. A failure is ignored: if it matters, creating the store's own files reports it.
    """
    with suppress(OSError):
        if not os.listdir(root):
            make_private(root)
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            with open(open_inheriting(root / data_layout.GIT_IGNORE, flags), "wb") as file:
                file.write(IGNORE_ALL)


def contents(root: Path) -> list[str]:
    """Return the sorted names in `root`, except for the file that `claim_if_empty` wrote.

    `rm -r data/*` leaves that file behind, and the directory must then count as empty.
    """
    names = set(os.listdir(root))
    with suppress(OSError), open(root / data_layout.GIT_IGNORE, "rb") as file:
        if file.read(len(IGNORE_ALL) + 1) == IGNORE_ALL:
            names.remove(data_layout.GIT_IGNORE)
    return sorted(names)
