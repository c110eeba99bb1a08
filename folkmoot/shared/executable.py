"""Finding the Python interpreter that runs a background server."""

import os
import sys

from folkmoot.runtime.system import ownership, processes

PROCESS_LABEL = "folkmoot-shared-server"
"""The command-line argument that identifies a background server in a list of processes."""


def interpreter() -> str:
    """Find this environment's Python. Under uWSGI, `sys.executable` is another program."""
    if not getattr(sys, "frozen", False):
        for path in sys.executable or "", processes.installed_python():
            is_python = os.path.basename(path).lower().startswith(("python", "pypy"))
            if is_python and os.access(path, os.X_OK):
                return path
    from folkmoot.core.errors import ConfigError

    raise ConfigError(
        f"shared:// cannot start its server, because {sys.executable!r} is not a Python "
        f"interpreter that {ownership.current_user()} can run: start "
        "`folkmoot server --data-dir DIR` first"
    )
