"""Keeps a server from locking an earlier release out of the shared directory that it uses."""

from __future__ import annotations

import shlex

from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.levels import PROGRAM, SERVING_LEVEL, Levels, level_of
from folkmoot.core.protocol.releases import oldest_release
from folkmoot.core.version import __version__
from folkmoot.shared.layout import Layout

_OLDEST = oldest_release(SERVING_LEVEL)


def check_no_old_workers(layout: Layout, levels: Levels) -> None:
    """Raise ConfigError if processes that this release cannot serve have the directory open.

    `levels` are those of the data. Only such processes keep it below `SERVING_LEVEL`.
    """
    if level_of(levels, PROGRAM) < SERVING_LEVEL and layout.sessions.is_shared():
        raise ConfigError(
            f"{layout.root} is in use by a release before {_OLDEST}, which cannot work beside "
            f"Folkmoot {__version__}: stop every process that uses the directory, and then start "
            "this one again"
        )


def check_readable(layout: Layout, levels: Levels) -> None:
    """Raise ConfigError if the data would have to be upgraded for a command that only reads."""
    if (level := level_of(levels, PROGRAM)) < SERVING_LEVEL and not layout.workers.is_shared():
        url = shlex.quote(f"shared://{layout.root}")
        raise ConfigError(
            f"{layout.root} is at feature level {level}, and this command needs {SERVING_LEVEL}: "
            f"use the command line of the application's release, or upgrade the data with "
            f"`folkmoot --url {url} upgrade finish`, after which earlier releases cannot open it"
        )
