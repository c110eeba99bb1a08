"""Runs the peer handshake between two replicas, without a connection."""

from __future__ import annotations

from folkmoot.core.errors import FolkmootError, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.replica.membership.handshake import Met
from folkmoot.core.replica.replica import Replica
from folkmoot.core.types import NodeId


def greet(ours: Replica, theirs: Replica, expected: NodeId) -> Met | FolkmootError:
    """Handshake with a server that should be member `expected`. Return the result or the error."""
    try:
        theirs.peer_handshake.heard_hello(_body(ours.peer_handshake.hello(expected)))
    except (RemoteProtocolError, NotAMember) as error:
        ours.lifecycle.refused(expected, error.code, str(error))
        return error
    try:
        return ours.peer_handshake.heard_welcome(
            expected, "", _body(theirs.peer_handshake.welcome())
        )
    except (RemoteProtocolError, NotAMember) as error:
        return error


def _body(data: bytes) -> bytes:
    ((_, _, body),) = FrameReader(1 << 20).feed(data)
    return body
