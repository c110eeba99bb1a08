"""Ends a background server that is stuck in a custom state machine.

Nobody supervises such a server, so it would keep the directory even after its application had been
stopped and corrected. Exiting is as safe as being killed: a client starts the next server.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress

from folkmoot.core.config import NodeConfig
from folkmoot.runtime.system.cpu_timers import StallTimer
from folkmoot.server.hangs.calls import MachineCall, Purpose
from folkmoot.server.hangs.limit import CallLimit
from folkmoot.server.message_log import encrypt
from folkmoot.server.storage.keyring import Keyring
from folkmoot.shared.layout import Layout

VARIABLE = "FOLKMOOT_MACHINE_TIMEOUT_S"
GRACE_S = 5.0
"""How long a call into a custom machine may overrun its time limit before the server exits. If the
call is a snapshot, restore, import or the replay of a finished call, the server keeps waiting while
another process needs it, but for an import only until `IMPORT_MAX_S`.
"""
NATIVE_GRACE_S = 30.0
"""The CPU time, beyond the machine timeout, for which native code may keep the GIL.

After that, the server exits. The allowance is generous, because the server cannot find out which
call is running that code.
"""
IMPORT_MAX_S = 300.0
_REMEDY = "Nothing is lost: correct the machine, or go back to its previous code"


class BackgroundLimit(CallLimit):
    """The time limit on calls into custom machines, in a background server or a trial replay."""

    def __init__(
        self,
        layout: Layout,
        keyring: str,
        report_failure: Callable[[str], None],
        on_sample: Callable[[], None],
    ) -> None:
        """Raises ConfigError if the environment has an invalid limit, or `keyring` is unusable."""
        super().__init__(_configured_limit(), self._log, on_sample)
        # The monitoring thread must not share `FileLock` objects with the main thread.
        self._layout = Layout(layout.root)
        self._keyring = Keyring.load(keyring)
        self._report_failure = report_failure
        self.is_needed: Callable[[], bool] = self.has_clients
        """Returns whether any process is still waiting for this one."""
        self._stall_timer = StallTimer(
            self._limit_s + NATIVE_GRACE_S, layout.log, is_fatal=self._limit_s > 0
        )

    def has_clients(self) -> bool:
        """Return whether a process has the directory open, or the server is already stopping.

        If neither is true, this takes and keeps the USERS file lock, so new clients must wait.
        """
        try:
            return not self._layout.users.try_acquire()
        except OSError:
            return self._layout.exists()

    def _observe(self, call: MachineCall) -> None:
        super()._observe(call)
        if not self._limit_s or call.elapsed_s < self._limit_s + GRACE_S:
            return
        if call.purpose is Purpose.OPERATION:
            self._exit(call, "the call cannot be interrupted")
        elif call.purpose is Purpose.IMPORT and call.elapsed_s >= IMPORT_MAX_S:
            self._exit(call, "the import takes too long")
        elif not self.is_needed():
            self._exit(call, "no process is waiting for it")

    def _exit(self, call: MachineCall, reason: str) -> None:
        text = call.describe(f"The server exits, because {reason}. {_REMEDY}")
        self._log(text, "ERROR")
        self._report_failure(text)
        os._exit(1)

    def _log(self, text: str, level: str = "WARNING") -> None:
        """Append a line directly to the server's log file.

        `logging` is not set up during a trial, and the stuck machine may be holding its locks.
        """
        line = f"{time.strftime('%Y-%m-%d %H:%M:%S')} {os.getpid()} {level:<7} {text}"
        with suppress(OSError), open(self._layout.log, "ab") as file:
            file.write(f"{encrypt(line, self._keyring)}\n".encode(errors="replace"))


def _configured_limit() -> float:
    if VARIABLE not in os.environ:
        return NodeConfig().machine_timeout_s
    from folkmoot.settings.config_sources import build, from_environment  # slow to import

    return build(from_environment({VARIABLE: os.environ[VARIABLE]})).node.machine_timeout_s
