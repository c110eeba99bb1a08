"""The command line: `folkmoot`, or `moot` for short.

`app.py` lists the commands, which live in the subpackages. To keep startup fast, this module loads
nothing until `main` runs, and each command is imported on first use.

May import any package except `testing` and `integrations`.
"""

from typing import NoReturn


def main() -> NoReturn:
    """Run the command that the process was started with; exit as it says."""
    from folkmoot.cli.app import run
    from folkmoot.cli.common.signals import as_program

    with as_program():
        code = run()
    raise SystemExit(code)
