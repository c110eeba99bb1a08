"""A pytest plugin that gives the tests and their child processes the same surroundings anywhere."""

import logging
import os
import re
import signal
import sys
import sysconfig

import pytest

from folkmoot.runtime.system import descriptors
from folkmoot.runtime.system.interrupts import available_signals
from folkmoot.sync.runtime.log_thread import LogForwarder

# No test may reach the developer's own cluster, broker, bucket, collector or proxy.
LIBRARY_VARIABLES = (
    "(FOLKMOOT|AWS|CELERY|DJANGO|FLASK|GEVENT|GUNICORN|OTEL|PROMETHEUS|UVICORN|UWSGI)_.*"
    "|(HTTPS?|ALL)_PROXY|WEB_CONCURRENCY|NOTIFY_SOCKET|PYTEST_ADDOPTS"
    "|PYTHON(ASYNCIODEBUG|DEVMODE|IOENCODING|SAFEPATH|WARNINGS)"
)
TERMINAL_VARIABLES = "(FORCE|NO)_COLOR|(PY|PYTHON)_COLORS|CLICOLOR.*|COLORTERM|TTY_.*|COLUMNS|LINES"


def _remove_variables(pattern: str) -> None:
    for name in list(os.environ):
        if re.fullmatch(pattern, name, re.IGNORECASE):
            del os.environ[name]


def _restore_signals() -> None:
    """Let child processes behave as if the tests ran in the foreground.

    A background job ignores SIGINT and SIGQUIT, nohup ignores SIGHUP, and child processes inherit
    that. They do not inherit a handler.
    """
    for number in available_signals("SIGINT", "SIGQUIT", "SIGHUP"):
        if signal.getsignal(number) == signal.SIG_IGN:
            is_ctrl_c = number == signal.SIGINT
            signal.signal(number, signal.default_int_handler if is_ctrl_c else lambda *_: None)


def _is_independent_of_speed(record: logging.LogRecord) -> bool:
    """Reject a server's reports of a busy host, which would fail tests that expect no warning."""
    return not re.match("this server took no input|slow .* took ", record.getMessage())


@pytest.fixture
def speed_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Log those reports, for a test that expects one."""
    logger = logging.getLogger("folkmoot.server")
    others = [one for one in logger.filters if one is not _is_independent_of_speed]
    monkeypatch.setattr(logger, "filters", others)


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown() -> None:
    """Wait for the log records of the sync API's thread, or the next test could capture them."""
    for one in tuple(logging.getLogger("folkmoot.client").filters):
        if isinstance(one, LogForwarder):
            one.flush(10)


_remove_variables(LIBRARY_VARIABLES)  # now, because some libraries read them on import
_restore_signals()


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart() -> None:
    _remove_variables(TERMINAL_VARIABLES)  # by now, pytest has chosen its own colours
    os.environ.update(
        TERM="xterm",
        # Hints then name the program `folkmoot`, wherever the checkout is.
        PATH=os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()]),
        AWS_CONFIG_FILE=os.devnull,
        AWS_SHARED_CREDENTIALS_FILE=os.devnull,
        AWS_EC2_METADATA_DISABLED="true",
    )
    if not hasattr(sys, "emulated"):  # the emulation of macOS tests its low limit on purpose
        descriptors.raise_limit()
    logging.getLogger("folkmoot.server").addFilter(_is_independent_of_speed)
