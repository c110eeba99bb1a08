"""Reading the log of `folkmoot.sync`, whose records a separate thread delivers."""

import time

from folkmoot.core.diagnostics import loggers
from folkmoot.sync import thread


def logged(caplog):
    """Return the messages that the event loop has logged so far."""
    mark = "end of the records"

    async def log_mark():
        loggers.client.warning(mark)

    thread.run(log_mark)
    deadline = time.monotonic() + 10
    while mark not in caplog.messages:
        assert time.monotonic() < deadline
        time.sleep(0.001)
    return [one for one in caplog.messages if one != mark]
