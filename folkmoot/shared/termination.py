"""When a background server exits after a signal, or after the end of its systemd service.

By default, systemd stops a service by signalling all of its processes at once, and then waits for
them. The service's workers still need the server to finish their jobs, so the server exits after
them. It does not wait for the clients of other services, which start a server of their own.
"""

from __future__ import annotations

from collections.abc import Iterable

from folkmoot.runtime import loggers
from folkmoot.runtime.system.service_unit import ServiceUnit
from folkmoot.shared.executable import PROCESS_LABEL

GRACE_S = 80.0
"""How long a signalled server waits for its service's clients. By default, systemd allows 90 s."""


class Termination:
    """Decides when the server stops. Outside a systemd service, a signal stops it at once."""

    def __init__(self) -> None:
        self._unit = ServiceUnit.current()
        self._signal = ""
        self._deadline = 0.0

    def signalled(self, name: str, now: float) -> None:
        """Record a signal. Only the first counts, because systemd may repeat it during one stop."""
        if not self._signal:
            self._signal, self._deadline = name, now + GRACE_S
            if self._unit is not None:
                loggers.server.info(
                    "%s: serving until this service's clients close, at most %g s", name, GRACE_S
                )

    def reason_to_stop(self, client_pids: Iterable[int], now: float) -> str:
        """Return why the server must stop now, or an empty string if it should keep serving."""
        if self._unit is None:
            return self._signal
        if not self._signal:
            # A server that was started while its service was stopping may never get a signal. It
            # therefore stops once only background servers remain in the service, including those of
            # other directories.
            is_abandoned = self._unit.has_only(PROCESS_LABEL)
            return "the other processes of this service have exited" if is_abandoned else ""
        if self._unit.processes().isdisjoint(client_pids):
            return f"{self._signal}, and this service has no clients left"
        if now >= self._deadline:
            return f"{self._signal}, and this service's clients did not close within {GRACE_S:g} s"
        return ""
