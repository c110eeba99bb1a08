"""A cookie that authorizes streams, because a browser's `EventSource` cannot send a header.

It holds the caller's token, so any gateway accepts it and a stream can reconnect with the same
cookie. Scripts cannot read it, and no other operation accepts it.
"""

from urllib.parse import quote, unquote

from fastapi import Response
from starlette.requests import cookie_parser

_NAME = "folkmoot_stream"
# Without a Path attribute, a cookie applies to the directory of the URL that set it. That is /v1,
# including any prefix that a reverse proxy adds.
_ATTRIBUTES = "HttpOnly; Secure; SameSite=Strict"


def setting(authorization: str | None) -> Response:
    """Return a response that stores an Authorization header, or with None deletes the cookie."""
    value = "; Max-Age=0" if authorization is None else quote(authorization, safe="")
    return Response(status_code=204, headers={"Set-Cookie": f"{_NAME}={value}; {_ATTRIBUTES}"})


def authorization_in(cookies: bytes) -> str:
    """Return the Authorization header that a Cookie header stands for, or an empty string."""
    return unquote(cookie_parser(cookies.decode("latin-1")).get(_NAME, ""))
