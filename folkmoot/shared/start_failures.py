"""Backs off between one process's failed attempts to start a server.

The failures are recorded only in memory, so they never delay another process.
"""

from __future__ import annotations

import copy
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from functools import lru_cache

from folkmoot.core.errors import DirectoryLocked, FolkmootError
from folkmoot.runtime.system.clocks import boot_clock

DELAYS_S = (0, 1, 2, 4, 8, 16)
"""The delay after each consecutive failure. The last one repeats."""


class StartFailures:
    """The consecutive failures to start one directory's server with the same code."""

    def __init__(self) -> None:
        self._count = 0
        self._error: FolkmootError | None = None
        self._retry_at = 0.0

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Run the block as a start attempt. During a backoff, raise the last error instead.

        Any FolkmootError from the block, except DirectoryLocked, counts as a failure.
        """
        if self._error is not None and (delay_s := self._retry_at - boot_clock()) > 0:
            repeated = copy.copy(self._error)
            repeated.add_note(f"This process will not start another server for {delay_s:.1f} s.")
            raise repeated
        try:
            yield
        except DirectoryLocked:
            raise  # no backoff, because programs poll until the directory is free
        except FolkmootError as error:
            self._error = copy.copy(error)  # without its traceback
            self._retry_at = boot_clock() + DELAYS_S[min(self._count, len(DELAYS_S) - 1)]
            self._count += 1
            raise

    def clear(self) -> None:
        """Forget the failures, because a suitable server is running."""
        self._count, self._error = 0, None


@lru_cache(maxsize=64)
def failures_of(root: str, code: Hashable) -> StartFailures:
    """Return this process's failure record for a directory and `code` (machines and keyring)."""
    return StartFailures()
