"""Logs the exception of a function that a worker, a campaign or a `run()` loop has called."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from folkmoot.client.driver import SessionDriver

_IS_LOGGED = "_folkmoot_is_logged"


class FailureLog:
    """The log of one such loop.

    The loop reports every failure. The blocking API may have logged it already, in the function's
    own thread, while the traceback still had the local variables (`sync/grants/functions.py`).
    """

    def __init__(self, client: SessionDriver[Any], title: Callable[[Any], str]) -> None:
        """`title` describes the call that was made with a grant."""
        self._client, self._title = client, title

    def log_early(self, grant: Any, error: BaseException) -> None:
        """Log an exception before it reaches the loop. Safe from any thread."""
        self._client.log_error(self._title(grant), error)
        vars(error)[_IS_LOGGED] = True

    def log(self, grant: Any, error: BaseException) -> None:
        """Log an exception, unless `log_early` has."""
        if not vars(error).pop(_IS_LOGGED, False):
            self._client.log_error(self._title(grant), error)
