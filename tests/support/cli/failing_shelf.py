"""Shelves that fail at a key: the machine of a server that cannot go on behind some entry."""

import os
import signal
from pathlib import Path
from typing import Any

from folkmoot.core.state.machine import Context, command
from tests.support.core.shelf import Shelf, Tally


class LackingShelf(Shelf):
    """Lacks memory for one thing."""

    @command
    def put(self, context: Context, key: str, value: Any, ttl: int = 0) -> list[Any]:
        if key == "poison":
            self.fail()
        return super().put(context, key, value, ttl)

    def fail(self) -> None:
        raise MemoryError("no room for it")


class KilledShelf(LackingShelf):
    """Takes so much memory that the kernel ends the process."""

    def fail(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


class OnceKilledShelf(KilledShelf):
    """The same, but only until the file that the environment names is there."""

    def fail(self) -> None:
        mark = Path(os.environ["ONCE"])
        if not mark.exists():
            mark.touch()
            super().fail()


class HeavyShelf(Shelf):
    """Takes too much memory before it comes to the log."""

    def restore_item(self, context: Any, name: str, args: list[Any], ordinals: Any) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


class BreakingShelf(LackingShelf):
    """A new version that fails at what the old one took."""

    def fail(self) -> None:
        raise ValueError("not any more")


class SpeechlessTally(Tally):
    """Cannot say what its state is."""

    def remainder(self) -> Any:
        raise ValueError("no words")
