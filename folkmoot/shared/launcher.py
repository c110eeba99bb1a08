"""Launching a background server, in the client's process, and reading its reports."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence

from folkmoot.core.errors import ConfigError, UsageError, from_wire
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.runtime import loggers, real_time
from folkmoot.runtime.system import processes
from folkmoot.shared import boot
from folkmoot.shared.executable import interpreter
from folkmoot.shared.layout import Layout
from folkmoot.shared.spawning import absolute, spawn, take_preloaded

_DETACH_TIMEOUT_S = 5.0
_ATTEMPTS = 3
_OUTPUT_BYTES_MAX = 1 << 16


class Launcher:
    """Starts servers with the interpreter, import path and machines of this process."""

    def __init__(
        self,
        layout: Layout,
        machines: Sequence[type[Machine]],
        keyring: str,
        *,
        keeps_key: bool = False,
    ) -> None:
        if boot.REQUEST_VARIABLE in os.environ:
            raise UsageError(
                f"shared://{layout.root} is used while the server imports a custom machine: move "
                "the machine to a module that does not use the cluster at import time"
            )
        Registry.of(machines, loggers.warn_of_machine)
        keyrings = absolute([keyring]) if keyring else [""]
        if not keyrings:
            raise ConfigError(
                f"FOLKMOOT_STORAGE_KEYRING={keyring} is relative to a working directory that was "
                "deleted: use an absolute path"
            )
        self._layout, self._preloaded = layout, take_preloaded(layout)
        self._request = {
            "root": layout.root,
            "path": absolute(sys.path),
            "machines": {
                _import_name(kind): (kind.type_name, kind.type_version) for kind in machines
            },
            "keyring": keyrings[0],
            "keeps_key": keeps_key,
        }

    async def launch(self, mode: boot.Mode) -> bool:
        """Start a server and wait until it is ready. Return False if another was there first.

        In the modes `check` and `trial`, the process only tests the custom machines, and exits.
        Raises the error that kept the server from starting.
        """
        text = b""
        # Retry if the process exits without a final report, as when it is killed while starting.
        for _ in range(_ATTEMPTS):
            output = await self._run(mode)
            match output.report:
                case ["ready"]:
                    return True
                case ["busy"]:
                    return False
                case ["failed", code, message]:
                    raise from_wire(code, message)
            text = output.data.rpartition(boot.MARKER)[0] if output.report else output.data
        raise ConfigError(
            f"the server for {self._layout.root} exited while starting with {interpreter()}: "
            f"{text.decode(errors='replace').strip()[-1000:] or 'it printed nothing'}. To "
            f"investigate, run `folkmoot server --data-dir {self._layout.root}`"
        )

    def discard_preloaded(self) -> None:
        """Let the server process that was spawned in advance exit, if there is an unused one."""
        if self._preloaded is not None:
            self._preloaded.close()
            self._preloaded = None

    async def _run(self, mode: boot.Mode) -> _Output:
        request = {**self._request, "mode": mode}
        preloaded, self._preloaded = self._preloaded, None
        reader = spawn(request) if preloaded is None else preloaded.start(request)
        try:
            output = _Output(reader)
            # Defer cancellation until the server first reports, which it does after trying to take
            # the STARTING file lock. Before that, a closing client cannot see that there is a
            # server to wait for.
            with real_time.move_on_after(_DETACH_TIMEOUT_S, shield=True):
                while not output.report and await output.read():
                    pass
            self._layout.spawn.release()
            while output.report in ([], ["starting"]) and await output.read():
                pass
            return output
        finally:
            os.close(reader)


class _Output:
    """What a starting server has printed, and the last report in it."""

    def __init__(self, descriptor: int) -> None:
        self.data = b""
        self.report: list[str] = []
        self._descriptor = descriptor

    async def read(self) -> bool:
        await processes.wait_for_pipe(self._descriptor, real_time.sleep)
        data = os.read(self._descriptor, _OUTPUT_BYTES_MAX)
        self.data = self.data[-_OUTPUT_BYTES_MAX:] + data
        _, marker, line = self.data.rpartition(boot.MARKER)
        if marker and line.endswith(b"\n"):
            self.report = json.loads(line.splitlines()[0])
        return bool(data)


def _import_name(kind: type[Machine]) -> str:
    name = f"{kind.__module__}:{kind.__qualname__}"
    if kind.__module__ in ("__main__", "__mp_main__") or "<locals>" in name:
        raise UsageError(
            f"the shared:// server cannot import the machine {name}: define it at the top level "
            "of a module other than the main script"
        )
    return name
