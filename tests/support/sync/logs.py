"""Reading the log of `folkmoot.sync`, whose records a separate thread delivers."""

from folkmoot.runtime import loggers
from folkmoot.sync.runtime import thread
from tests.support.polling import wait_until


def logged(caplog):
    """Return the messages that the event loop has logged so far."""
    mark = "end of the records"

    async def log_mark():
        loggers.client.warning(mark)

    thread.run(log_mark)
    wait_until(lambda: mark in caplog.messages, 10, interval_s=0.001)
    return [one for one in caplog.messages if one != mark]
