"""Faulty variants of `Shelf`, most of which fail when the key "poison" is put."""

import os
import signal
from pathlib import Path
from typing import Any

from folkmoot.core.state.machine import Context, command
from tests.support.core.shelf import Shelf, Tally


class LackingShelf(Shelf):
    """Raises MemoryError for the key "poison"."""

    @command
    def put(self, context: Context, key: str, value: Any, ttl: int = 0) -> list[Any]:
        if key == "poison":
            self.fail()
        return super().put(context, key, value, ttl)

    def fail(self) -> None:
        raise MemoryError("no room for it")


class KilledShelf(LackingShelf):
    """Kills its process at the key "poison", as the kernel's OOM killer would."""

    def fail(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


class OnceKilledShelf(KilledShelf):
    """Kills its process only once, and records that in the file named by $ONCE."""

    def fail(self) -> None:
        mark = Path(os.environ["ONCE"])
        if not mark.exists():
            mark.touch()
            super().fail()


class HeavyShelf(Shelf):
    """Kills its process while it restores a snapshot, before any log entry is applied."""

    def restore_item(self, context: Any, name: str, args: list[Any], ordinals: Any) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


class BreakingShelf(LackingShelf):
    """A new version that raises for the key "poison", which the old version accepted."""

    def fail(self) -> None:
        raise ValueError("not any more")


class SpeechlessTally(Tally):
    """Raises when its state is saved."""

    def remainder(self) -> Any:
        raise ValueError("no words")
