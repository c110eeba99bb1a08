"""The advice for a plaintext connection that the server closed without a reply.

A TLS server cannot explain its refusal to a plaintext client. It closes or resets the connection.
A proxy without a backend looks the same, so the advice is conditional.
"""

import os

from folkmoot.core.diagnostics.obstacles import Obstacle
from folkmoot.core.protocol.link import Link
from folkmoot.transport.base import BaseLink

TLS_HINT = "if the server uses TLS, set FOLKMOOT_TLS_DIRECTORY to your certificate directory"
_HIDDEN = " (it is set, but config= hides it: use ClientConfig.from_environment())"


def with_tls_hint(reason: str, *, is_plaintext: bool, has_reply: bool) -> str:
    """Return why a connection ended, with the advice if a missing certificate could explain it."""
    if not is_plaintext or has_reply:
        return reason
    return f"{reason}; {TLS_HINT}{_HIDDEN if os.environ.get('FOLKMOOT_TLS_DIRECTORY') else ''}"


def why_closed(link: Link, reason: str, *, has_reply: bool) -> tuple[str, Obstacle]:
    """Explain the end of a client's link. In TLS 1.3, a refusal can arrive after the handshake."""
    if link.identity is None and not has_reply:
        return with_tls_hint(reason, is_plaintext=True, has_reply=False), Obstacle.PLAINTEXT
    has_failed = isinstance(link, BaseLink) and link.tls is not None and link.tls.failure
    return reason, Obstacle.TLS_FAILED if has_failed else Obstacle.NONE
