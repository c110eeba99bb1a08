"""A test runner that keeps `manage.py test` away from real stores. In the settings:

```python
TEST_RUNNER = "folkmoot.testing.django.Runner"
```
"""

from __future__ import annotations

import os
import unittest
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any, ClassVar

from django.conf import settings
from django.test.runner import DiscoverRunner
from django.test.utils import get_runner

from folkmoot.api.surroundings import REDIRECTION
from folkmoot.core.errors import UsageError
from folkmoot.core.state.machine import Machine
from folkmoot.testing.isolation import isolate
from folkmoot.testing.stand_ins import location_of

__all__ = ["Runner"]

_server_of_class = ExitStack()


class _Suite(unittest.TestSuite):
    """Runs each test class, with its class fixtures, on a new server.

    The class is the unit because `setUpTestData` and a live server last for a class, and because
    `--parallel` distributes classes. `unittest` has no public hook between two classes.
    """

    def _handleClassSetUp(self, test: Any, result: Any) -> None:  # noqa: N802
        if type(test) is not getattr(result, "_previousTestClass", None):
            machines = getattr(get_runner(settings), "machines", ())
            _server_of_class.enter_context(isolate().on_new_server(machines))
        super()._handleClassSetUp(test, result)  # type: ignore[misc]

    def _tearDownPreviousClass(self, test: Any, result: Any) -> None:  # noqa: N802
        super()._tearDownPreviousClass(test, result)  # type: ignore[misc]
        if type(test) is not getattr(result, "_previousTestClass", None):
            _server_of_class.close()


class Runner(DiscoverRunner):
    """Django's test runner, with an empty in-memory server for each test class.

    Every cluster connects to that server, whatever its URL, also in a live server or a process
    pool that the class starts. Workers, campaigns and callbacks that started at import restart on
    it. `--parallel` gives the same results. Other programs get `FOLKMOOT_URL=memory://`.

    To combine it with another runner, inherit from both.
    """

    machines: ClassVar[Sequence[type[Machine]]] = ()
    """The custom state machines of the servers. Set this in a subclass."""
    test_suite = _Suite

    def __init__(self, *args: Any, **options: Any) -> None:
        self._isolate_folkmoot()
        super().__init__(*args, **options)

    @staticmethod
    def _isolate_folkmoot() -> None:
        """Redirect this process's clusters from real stores to in-memory test servers.

        The Django integration calls this before the apps are loaded.
        """
        if REDIRECTION.stand_in is None:
            for cluster in filter(location_of, REDIRECTION.started.copy()):
                raise UsageError(
                    f"{cluster!r} was used before the test runner could replace it. Put "
                    '"folkmoot.integrations.django" first in INSTALLED_APPS, and import no models '
                    "in the runner's module. In a script, create the runner before django.setup()"
                )
        os.environ["FOLKMOOT_URL"] = "memory://"
        isolate()

    def run_suite(self, suite: Any, **options: Any) -> Any:
        """Run the tests.

        Args:
            suite: The tests.
            **options: Passed on to Django.
        """
        # Stop background work before `--parallel` forks, so that each child can restart it.
        isolate().stop()
        with _server_of_class:
            return super().run_suite(suite, **options)
