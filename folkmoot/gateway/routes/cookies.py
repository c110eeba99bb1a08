"""The cookie with which a browser opens streams."""

from fastapi import Response

from folkmoot.gateway import stream_cookie
from folkmoot.gateway.binding import Caller, router_for

router = router_for("stream-cookie")


@router.post("", status_code=204)
async def set_stream_cookie(call: Caller) -> Response:
    """Set a cookie that opens streams with the caller's token, for a browser's EventSource.

    The cookie holds the token, and lasts until it is deleted or the browser session ends. It is
    HttpOnly, Secure and SameSite=Strict. A browser sends it to every port of the host.
    """
    if not call.gateway.clients.needs_token:
        return Response(status_code=204)
    return stream_cookie.setting(call.headers[b"authorization"].decode("latin-1"))


@router.delete("", status_code=204)
async def delete_stream_cookie(call: Caller) -> Response:
    """Delete the cookie."""
    return stream_cookie.setting(None)
