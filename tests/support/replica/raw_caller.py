"""A caller that sends arbitrary frames to a replica."""

from __future__ import annotations

from typing import Any

from folkmoot.core.protocol.client_frames import FrameType
from tests.search.fuzz.clients import HELLO, Client
from tests.search.fuzz.conversation import Conversation


class Caller(Client):
    """Records every frame that it receives in `said`."""

    def __init__(self, world: Conversation) -> None:
        super().__init__(world, 1)
        self.said: list[tuple[FrameType, list[Any]]] = []
        self.say(HELLO)

    def heard(self, frame_type: FrameType, fields: list[Any]) -> None:
        super().heard(frame_type, fields)
        self.said.append((frame_type, fields))
