"""A workload in which clients repeat each other's requests with idempotency keys, as gateways do.

`checks/keyed_writes.py` checks it. A request's number decides its key and its commands.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from folkmoot.core.protocol.idempotency import (
    FINGERPRINT_BYTES,
    KEY_BYTES,
    KEY_TTL_MAX_MS,
    ONCE,
    Mode,
)
from folkmoot.core.state.sessions.table import hash_secret
from tests.search.sim.every_primitive import PREFIX

if TYPE_CHECKING:
    from tests.search.sim.application import Application

COUNTER = PREFIX + "keyed counter "
"""Followed by a request's number. Only that request adds to the counter."""
FINGERPRINT, OTHER_FINGERPRINT = bytes(FINGERPRINT_BYTES), b"x" * FINGERPRINT_BYTES
REQUESTS_PER_S = 3


class KeyedWork:
    """Issues one application's copies of the recent requests."""

    def __init__(self, application: Application) -> None:
        self.application = application
        self.client = application.client
        self.world = self.client.world
        self.rng = self.world.random(f"keyed writes {self.client.name}.{self.client.life}")

    def start(self) -> None:
        self.application.repeat(self.world.options.keyed_rate, self._step)

    def _step(self) -> None:
        number = int(self.world.scheduler.now * REQUESTS_PER_S) + self.rng.randrange(6)
        commands, key = self._commands(number), number.to_bytes(KEY_BYTES)
        fingerprint = OTHER_FINGERPRINT if self.rng.random() < 0.1 else FINGERPRINT
        mode = Mode.RECORD
        if self.rng.random() < 0.2:  # only look the key up
            commands, mode = [self._echo()], self.rng.choice((Mode.GUARD, Mode.UNDO))
        args = len(commands), key, fingerprint, KEY_TTL_MAX_MS, int(mode)
        self.application._in_one_frame(
            [(self.client.core.targets.directory, ONCE, args), *commands]
        )

    def _commands(self, number: int) -> list[tuple[Any, ...]]:
        targets = self.client.core.targets
        add = targets.make(f"{COUNTER}{number}", "counter", 1, {}), "add", (1,)
        match number % 4:
            case 0:
                return [add]
            case 1:
                other = targets.make(f"{COUNTER}{number}b", "counter", 1, {}), "add", (1,)
                return [(targets.directory, "together", (2,)), add, other]
            case 2:
                args = hash_secret(number.to_bytes(KEY_BYTES)), 100, ""
                return [(targets.directory, "folkmoot_share_lease", args)]
        return [self._echo()]

    def _echo(self) -> tuple[Any, ...]:
        return self.client.core.targets.directory, "folkmoot_echo", (self.rng.randbytes(8),)
