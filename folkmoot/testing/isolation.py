"""Keeps a whole process away from real stores, for `folkmoot_isolate` and Django's test runner.

Outside `folkmoot_app_cluster`, as during imports, an in-memory server stands in for each URL except
`FOLKMOOT_TEST_URL`. That lasts until the process exits, because threads and exit handlers outlive
the tests.
"""

# ruff: noqa: SLF001 - moving clusters and background work is deliberately not public

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from folkmoot.api.opening import open as open_cluster
from folkmoot.api.surroundings import REDIRECTION
from folkmoot.core.state.machine import Machine
from folkmoot.sync import background
from folkmoot.testing.redirection import redirect_to_new_server
from folkmoot.testing.stand_ins import STAND_INS, location_of

STOP_S = 5.0
"""Seconds to wait for a background job or callback that is stopped before or after a test."""


@cache
def isolate() -> BackgroundWork:
    """Replace real stores with in-memory servers in this process, except `FOLKMOOT_TEST_URL`.

    Returns the object that stops and restarts background work between tests. Starts no thread.
    """
    if url := os.environ.get("FOLKMOOT_TEST_URL"):
        REDIRECTION.test_stores.update(location_of(open_cluster(url)))
    STAND_INS.install()
    return BackgroundWork()


class BackgroundWork:
    """The campaigns, callbacks and schedulers that outlive a test.

    They stay stopped between two tests that use `folkmoot_app_cluster`. Before each such test, they
    are restored to the state that the first test saw, even if a test has closed them since.
    """

    def __init__(self) -> None:
        self._stopped: dict[background.Background[Any], Callable[[], None]] = {}
        """Maps each stopped campaign, callback or scheduler to the function that restores it."""

    @contextmanager
    def on_new_server(self, machines: Iterable[type[Machine]]) -> Iterator[None]:
        """Redirect all clusters to a new server during the block, and run background work there."""
        self.stop()
        with redirect_to_new_server(machines):
            try:
                self._restore()
                yield
            finally:
                self.stop()

    def resume(self) -> None:
        """Restart the stopped background work, for a test without `folkmoot_app_cluster`.

        The work runs on the in-memory servers that replace each URL for the whole process.
        """
        self._restore()
        self._stopped.clear()

    def _restore(self) -> None:
        for work, restore in self._stopped.items():
            if not work._cluster._session.is_closed:
                restore()

    def stop(self) -> None:
        """Suspend the background work that outlives tests, and wait for its threads to end."""
        lasting = [work for work in background.registered() if work._outlives_test]
        stopping = [(work, *work._suspend()) for work in lasting]
        for work, _, restore in stopping:
            self._stopped.setdefault(work, restore)
        for work, run, _ in stopping:
            if run is not None and not run.finished.wait(STOP_S):
                run.finished.set()  # so that later tests do not wait for this thread again
                text = (
                    f"{work!r} did not stop within {STOP_S:g} s, and may disturb later tests: "
                    "a callback must return, and a job must return when term.lost is set"
                )
                warnings.warn(text, RuntimeWarning, stacklevel=2)
