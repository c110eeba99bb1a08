"""Which process speaks for each member: two that run on copies of one data directory are found out.

Pure: no I/O, no clock, no randomness. Asked by `core/replica/membership/handshake.py` at each
HELLO.

A directory belongs to one process at a time. Two that vote and acknowledge in one member's name can
lose what was acknowledged. The second could be the first one, started again, so it takes a while to
tell:

    1. process A speaks for member 2
    2. process B says hello as member 2. A may have ended without a word: B is believed, and A's
       link is closed
    3. A says hello again, so it is alive. It was there first: it is believed, B's link is closed
    4. B says hello again, and is refused for good
"""

from __future__ import annotations

import attrs

from folkmoot.core.errors import NotAMember
from folkmoot.core.types import NodeId


@attrs.define
class _Rivals:
    """Two processes that have said to be one member."""

    first: float
    second: float
    is_first_back: bool = False


class Speakers:
    """Who speaks for the other members. A process is known by when it was started."""

    def __init__(self) -> None:
        self._speaking: dict[NodeId, float] = {}
        self._rivals: dict[NodeId, _Rivals] = {}

    def speaks(self, node_id: NodeId, process: float) -> None:
        """A process says hello as a member. Raises NotAMember where another one is that member."""
        before, rivals = self._speaking.get(node_id, process), self._rivals.get(node_id)
        if before != process:
            if rivals == _Rivals(before, process, is_first_back=True):
                raise NotAMember(
                    f"member {node_id} is running already, and this is another process with a copy "
                    "of its data directory. A copy may not run: to have one more server, start it "
                    "on an empty directory, with --join"
                )
            if rivals == _Rivals(process, before):
                rivals.is_first_back = True
            else:
                self._rivals[node_id] = _Rivals(before, process)
        self._speaking[node_id] = process

    def silent(self, node_id: NodeId) -> None:
        """The link on which a member spoke has ended."""
        self._speaking.pop(node_id, None)
