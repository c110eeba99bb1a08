"""Questions to one server."""

from folkmoot.cli.common.server_questions import Conversation
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.protocol.frame import FrameReader, encode_frame


async def test_news_of_members_is_no_answer() -> None:
    """Reproduces "sent a frame of type 20", where the members changed during a question."""
    data = encode_frame(FrameType.MEMBERS, b"") + encode(FrameType.ADMIN_RESULT, 1, None, "answer")
    connection = Conversation("here:1", 5)
    connection.on_frames(None, FrameReader(100).feed(data))
    assert await connection.answer() == "answer"
