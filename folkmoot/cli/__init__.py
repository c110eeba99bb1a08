"""The command line: `folkmoot`, or `moot` for short.

`app.py` lists the commands, which live in the subpackages. To keep startup fast, this module loads
nothing until `main` runs, and each command is imported on first use.

May import any package except `testing` and `integrations`.
"""

import signal
from typing import NoReturn


def main() -> NoReturn:
    """Run the command that the process was started with; exit as it says."""
    from folkmoot.cli.app import run
    from folkmoot.cli.common.platforms import available_signals

    for number in available_signals("SIGTERM", "SIGHUP"):
        if signal.getsignal(number) is signal.SIG_DFL:  # `nohup` has it ignored
            signal.signal(number, _interrupt)
    for number in available_signals("SIGCHLD"):
        signal.signal(number, signal.SIG_DFL)  # inherited as ignored, exit codes would be lost
    raise SystemExit(run())


def _interrupt(number: int, frame: object) -> NoReturn:
    """End as by Ctrl-C, so that nothing is left half done; event loops have a better way."""
    raise KeyboardInterrupt(number)
