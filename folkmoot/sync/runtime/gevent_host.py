"""Support for applications that gevent has monkey-patched.

The event loop keeps an operating system thread. In a greenlet it would miss heartbeats while other
greenlets compute, and Django would take every greenlet for async code. The loop's thread has its
own gevent hub, so patched sockets and name lookups work there.

gevent objects belong to one hub. The loop reaches the application's hub only through
`run_callback_threadsafe`, and application code never runs on the loop's hub.
"""

from __future__ import annotations

import selectors
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any
from weakref import ref

from folkmoot.runtime import native
from folkmoot.sync.runtime.host import Caller, Gate, Host

# gevent ships no type information.
_gevent: Any = import_module("gevent")
_Event: Any = import_module("gevent.event").Event
_Local: Any = import_module("gevent.local").local
_Selector: Any = import_module("gevent.selectors").GeventSelector

_KEEP_ALIVE_S = 3600.0
"""The timeout that an unlimited wait repeats. Without a timer, gevent's hub could have no pending
event, and would raise `LoopExit`.
"""


def _call_in(hub: Any, function: Callable[..., object], *args: object) -> None:
    with suppress(AttributeError, ValueError):  # the hub was destroyed with its thread
        hub.loop.run_callback_threadsafe(function, *args)


class _GreenGate:
    """A wake-up signal that any thread can send. Waiting for it blocks only the current
    greenlet.
    """

    __slots__ = ("_event", "_hub", "_is_locked")

    def __init__(self, hub: Any) -> None:
        self._hub = hub
        self._event = _Event()
        self._is_locked = True

    def acquire(self, *, timeout: float = -1) -> bool:
        while not self._event.wait(_KEEP_ALIVE_S if timeout < 0 else timeout):
            if timeout >= 0:
                return False
        self._event.clear()
        self._is_locked = True
        return True

    def release(self) -> None:
        self._is_locked = False
        _call_in(self._hub, self._event.set)

    def locked(self) -> bool:
        return self._is_locked


def _new_gate() -> Gate:
    hub = _gevent.get_hub()
    # Signal handlers and finalizers may run in gevent's hub, which cannot yield to wait. They get a
    # native lock, which blocks the whole thread.
    return native.closed_lock() if _gevent.getcurrent() is hub else _GreenGate(hub)


class _GreenCaller(Caller):
    __slots__ = ("_greenlet", "_is_root")

    def __init__(self) -> None:
        super().__init__()
        current = _gevent.getcurrent()
        self._greenlet = ref(current)
        self._is_root: bool = current.parent is None

    @property
    def is_alive(self) -> bool:
        greenlet = self._greenlet()
        return greenlet is not None and not greenlet.dead

    @property
    def is_main(self) -> bool:
        return self._is_root and super().is_main

    @property
    def silent_exit(self) -> type[BaseException]:
        # A patched `Thread` swallows SystemExit. A plain greenlet passes it to the main greenlet.
        is_dummy = isinstance(self.thread(), threading._DummyThread)  # noqa: SLF001 - no public name
        is_thread = self._is_root or (native.gevent_patches("threading") and not is_dummy)
        return SystemExit if is_thread else _gevent.GreenletExit


class _Callers(_Local):  # type: ignore[misc]
    def __init__(self) -> None:
        self.caller = _GreenCaller()


class GeventHost(Host):
    """Provides waiting and spawning for an application that runs in greenlets."""

    def __init__(self) -> None:
        self.local = _Callers()
        self.new_gate = _new_gate

    def new_selector(self) -> selectors.BaseSelector:
        """Create a selector that yields to the gevent hub of the event loop's thread.

        Patched threads that the loop starts are greenlets of that hub, and would otherwise never
        run.
        """
        selector: selectors.BaseSelector = _Selector()
        return selector

    def starter(self, function: Callable[[], object], name: str) -> Callable[[], object]:
        """Return a function that any thread can call to run `function` in a new greenlet.

        The greenlet belongs to the main hub, so it can use the application's sockets and greenlets.
        If `starter` is called outside the main hub's thread, `function` gets a thread instead.
        """
        if self.starts_greenlets:
            return partial(_call_in, _gevent.get_hub(), _gevent.spawn, function)
        return super().starter(function, name)

    @property
    def starts_greenlets(self) -> bool:
        """Whether the current thread has gevent's main hub, the only one that is sure to keep
        running.
        """
        return bool(_gevent.get_hub().main_hub)
