"""Django Channels: a chat across several workers, without Redis.

    pip install channels uvicorn websockets
    uvicorn --app-dir examples --workers 2 channels_chat:application

Open http://127.0.0.1:8000/ in two windows. Each path, such as /kitchen, is another room.
"""

import os
from typing import Any

from channels.generic.websocket import AsyncWebsocketConsumer
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import AllowedHostsOriginValidator
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import re_path

settings.configure(
    FOLKMOOT_URL="shared://./chat-data",
    CHANNEL_LAYERS={"default": {"BACKEND": "folkmoot.integrations.channels.ChannelLayer"}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1", "localhost"],
    SECRET_KEY=os.environ.get("SECRET_KEY", "for the example only"),
)

ROOM = r"^(?P<room>[a-z0-9-]{0,50})$"
PAGE = """<!doctype html>
<title>Chat</title>
<ul aria-live="polite"></ul>
<form><input aria-label="Message" placeholder="Message" required disabled></form>
<script>
  const input = document.querySelector("input");
  let socket;
  function connect() {
    socket = new WebSocket(location.origin.replace("http", "ws") + location.pathname);
    socket.onopen = () => { input.disabled = false; input.focus(); };
    socket.onclose = () => { input.disabled = true; setTimeout(connect, 1000); };
    socket.onmessage = ({ data }) => {
      document.querySelector("ul").appendChild(document.createElement("li")).textContent = data;
    };
  }
  input.form.onsubmit = () => { socket.send(input.value); input.value = ""; return false; };
  connect();
</script>
"""


class Chat(AsyncWebsocketConsumer):
    async def connect(self) -> None:
        self.room = "room." + self.scope["url_route"]["kwargs"]["room"]
        await self.channel_layer.group_add(self.room, self.channel_name)
        await self.accept()

    async def disconnect(self, code: int) -> None:
        await self.channel_layer.group_discard(self.room, self.channel_name)

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        if text_data:
            await self.channel_layer.group_send(self.room, {"type": "chat.line", "text": text_data})

    async def chat_line(self, event: dict[str, Any]) -> None:
        await self.send(event["text"])


def page(request: HttpRequest, room: str) -> HttpResponse:
    return HttpResponse(PAGE)


urlpatterns = [re_path(ROOM, page)]
application = ProtocolTypeRouter(
    {
        "http": get_asgi_application(),
        "websocket": AllowedHostsOriginValidator(URLRouter([re_path(ROOM, Chat.as_asgi())])),
    }
)
