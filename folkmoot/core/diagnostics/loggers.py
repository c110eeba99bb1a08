"""The loggers of the package.

They are looked up here, once. `logging.getLogger` takes a lock, and other modules are first loaded
by the event loop of `folkmoot.sync`, perhaps while the thread that waits for it holds that lock.
"""

import logging

general = logging.getLogger("folkmoot")
client = logging.getLogger("folkmoot.client")
gateway = logging.getLogger("folkmoot.gateway")
progress = logging.getLogger("folkmoot.progress")
server = logging.getLogger("folkmoot.server")
transport = logging.getLogger("folkmoot.transport")
ALL = (general, client, gateway, progress, server, transport)
event_loop = logging.getLogger("asyncio")
