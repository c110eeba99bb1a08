"""Questions to one server."""

from typing import Any

import anyio

from folkmoot.cli.common.server_questions import Conversation
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.transport.frame import encode_frame


async def test_news_of_members_is_no_answer() -> None:
    """Reproduces "sent a frame of type 20", where the members changed during a question."""
    stream: Any
    server, stream = anyio.create_memory_object_stream[bytes](2)
    with server, stream:
        server.send_nowait(encode_frame(FrameType.MEMBERS, b""))
        server.send_nowait(encode(FrameType.ADMIN_RESULT, 1, None, "answer"))
        assert await Conversation("here:1", stream, 5).answer() == "answer"
