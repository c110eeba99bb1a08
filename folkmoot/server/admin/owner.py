"""The web console for the owner of a shared directory, served on its local socket.

The socket admits only the user who runs the server. That user has full access through `shared://`
anyway, so browsing and actions are always enabled.
"""

from __future__ import annotations

import os
import socket
from typing import Any

from folkmoot.core.config import AdminConfig
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.runtime.system import endpoint
from folkmoot.server.admin.app import AdminApp, AdminNode
from folkmoot.server.admin.http import HttpServer, Message
from folkmoot.server.admin.page_data import Parameters
from folkmoot.server.admin.questions import Caller, Conversation


class OwnerConsole(HttpServer):
    """An HTTP server that does not listen: it is given connections whose peer has been verified."""

    def __init__(self, node: AdminNode) -> None:
        super().__init__(_OwnerApp(node), "localhost:0", None)

    async def answer(self, sock: socket.socket) -> None:
        """Answer one request, and close the socket."""
        await self._serve(await endpoint.stream_of(sock))


class _OwnerApp(AdminApp):
    _settings = AdminConfig(browse_data=True, anonymous_actions=True)

    def _caller(self, scope: Message) -> Caller:
        return Caller(LOCAL, "console")

    _data_caller = _caller

    async def _cluster(self, connection: Conversation, given: Parameters) -> object:
        found: Any = await super()._cluster(connection, given)
        if self._node.config.is_embedded:  # a background server's address is only a placeholder
            found["members"][0]["client_address"] = self._url(found["members"])
        return found

    def _url(self, members: list[dict[str, Any]]) -> str:
        return f"shared://{os.path.abspath(self._node.config.data_dir or '')}"
