"""The loggers of the package.

They are looked up here, once. `logging.getLogger` takes a lock, and other modules are first loaded
by the event loop of `folkmoot.sync`, perhaps while the thread that waits for it holds that lock.
"""

import logging
from functools import partial

from folkmoot.runtime.system.signal_masks import signal_mask

general = logging.getLogger("folkmoot")
client = logging.getLogger("folkmoot.client")
gateway = logging.getLogger("folkmoot.gateway")
progress = logging.getLogger("folkmoot.progress")
server = logging.getLogger("folkmoot.server")
transport = logging.getLogger("folkmoot.transport")
ALL = (general, client, gateway, progress, server, transport)
event_loop = logging.getLogger("asyncio")


def _call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
    """Run the handlers with the application's signal mask, whichever of our threads has logged."""
    with signal_mask(is_blocked=False):
        type(logger).callHandlers(logger, record)


for _logger in ALL:
    vars(_logger)["callHandlers"] = partial(_call_handlers, _logger)


def warn_of_machine(message: str) -> None:
    """Log a likely mistake in a custom machine's class."""
    server.warning("%s", message, extra={"folkmoot_event": "machine"})
