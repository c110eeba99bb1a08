"""The command line: `folkmoot`, or `moot` for short.

`app.py` lists the commands, which live in the subpackages. To keep startup fast, this module loads
nothing until `main` runs, and each command is imported on first use.

May import any package except `testing` and `integrations`.
"""

import sys
from typing import NoReturn


def main() -> NoReturn:
    """Run the command that the process was started with; exit as it says."""
    from folkmoot.cli.common.signals import as_program
    from folkmoot.cli.common.startup import accelerated

    with as_program(), accelerated(sys.argv[1:]):
        from folkmoot.cli.app import run

        code = run()
    raise SystemExit(code)
