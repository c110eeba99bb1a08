"""Targets for text: URLs, settings, keys, cron expressions, values and the headers of callers."""

from __future__ import annotations

import os
import re
import tempfile
from contextlib import suppress

import attrs

from folkmoot.api.occurrences import Cron
from folkmoot.cli.common.values import TypedValues
from folkmoot.client.url import SCHEME, place_of
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.protocol.codec import pack
from folkmoot.integrations import http
from folkmoot.primitives.values.encoding import DecodeError, Values
from folkmoot.server.storage.keyring import Keyring, PublicKey
from folkmoot.settings import config_sources
from tests.search.inputs.disk import KEY
from tests.search.inputs.target import rows, target

_MOMENT_S = 1_800_000_000
_DOCUMENT = b"""node_id = 1
data_dir = "data"
members = [{node_id = 1, peer_address = "localhost:1", client_address = "[::1]:2"}]
[raft]
heartbeat_s = 0.05
[limits]
sessions_max = 100
"""


@target(lambda: [b"folkmoot://a:1,[::1]:2,b", b"folkmoots://a/", b"memory://", b"./a"], UsageError)
def url(data: bytes) -> None:
    addresses, _ = place_of(os.fsdecode(data), "url")
    if addresses:
        assert place_of(SCHEME + ",".join(addresses), "url") == (addresses, None)


@target(lambda: [_DOCUMENT], ConfigError, has_state=True)
def config_file(data: bytes) -> None:
    config_sources.build(config_sources.from_document(data.decode(errors="replace"), "file"))


def _variables() -> list[bytes]:
    settings = config_sources.SETTINGS.values()
    plain = [pack([[one.env, str(one.default).encode()]]) for one in settings if one.default != ()]
    return [*plain, pack([["FOLKMOOT_MEMBERS", b"1=localhost:1,localhost:2"]])]


@target(_variables, ConfigError, has_state=True)
def environment(data: bytes) -> None:
    variables = {name: os.fsdecode(text) for name, text in rows(data, str, bytes)}
    config_sources.build(config_sources.from_environment(variables))


@target(lambda: [b"# a comment\n" + KEY.line().encode()], ConfigError)
def keyring(data: bytes) -> None:
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(data)
        Keyring.load(file.name)


@target(lambda: [str(KEY.public).encode()], UsageError)
def public_key(data: bytes) -> None:
    PublicKey.parse(os.fsdecode(data))


@target(lambda: [b"0 3 * * *", b"*/5 1-3 L JAN,2 5#2", b"0 0 */9 * 5L@Europe/Oslo"], UsageError)
def cron(data: bytes) -> None:
    expression, _, zone = os.fsdecode(data).partition("@")
    schedule = Cron(expression, zone or "UTC")
    assert schedule.last(_MOMENT_S) <= _MOMENT_S < schedule.after(_MOMENT_S)


@attrs.frozen
class _Order:
    name: str
    counts: dict[int, float]


_CODECS = [Values[_Order](_Order, name, bytes_max=lambda: 1000) for name in ("msgpack", "json")]


@target(lambda: [one.encode("", _Order("a", {1: 2.0})) for one in _CODECS], has_state=True)
def stored_value(data: bytes) -> None:
    """What another client wrote, as a proxy and the command line read it."""
    for codec in _CODECS:
        with suppress(DecodeError):
            codec.decode("key", data)
    for codec in "msgpack", "json":
        TypedValues.like("map", [data], codec).read(data)


@target(lambda: [b'{"a": [1.5, true, {"base64": "YQ=="}]}', b"12"], has_state=True)
def typed_value(data: bytes) -> None:
    """A value on the command line."""
    values = TypedValues("map", known=(1.5, "text", {"a": 1}))
    for kind in (None, "text", "int", "json", "bytes"):
        with suppress(UsageError):
            values.doubt(data, values.parse(data, kind))


def _headers() -> list[bytes]:
    sent = [
        http.headers(fence=http.CallersGrant((3, number)), revision=number)
        for number in (7, 0, 10**18 - 1, 10**18)
    ]
    sent += [{}, {http.FENCE: "1:2:3", http.REVISION: "\N{SUPERSCRIPT TWO}"}]
    return [pack([[name, text.encode("latin-1")] for name, text in one.items()]) for one in sent]


def _received(headers: dict[str, bytes]) -> list[http.Received]:
    """Return what an ASGI application is told, and then one of WSGI."""
    seen = []

    def app(*_: object) -> list[bytes]:
        seen.append(http.received())
        return []

    async def async_app(*_: object) -> None:
        app()

    scope = {"headers": [(name.encode(), value) for name, value in headers.items()]}
    list(http.asgi(async_app)(scope, None, None).__await__())  # nothing waits, so no event loop
    environ = {
        f"HTTP_{name.upper().replace('-', '_')}": value.decode("latin-1")
        for name, value in headers.items()
    }
    http.wsgi(app)(environ, None)
    return seen


@target(_headers)
def caller_headers(data: bytes) -> None:
    """No header raises, and a fence that cannot be read is never taken for no fence."""
    names = (http.FENCE, http.REVISION)  # servers differ on other spellings, and on repetitions
    headers = {name: value for name, value in rows(data, str, bytes) if name in names}
    grant = None
    if http.FENCE in headers:
        pair = rb"\d{1,18}:\d{1,18}"
        pattern = rb"(%s)|(%s(?::%s){0,99})/\d{1,18}" % (pair, pair, pair)
        fence = re.fullmatch(pattern, headers[http.FENCE])
        fields = (fence[1] or fence[2]).split(b":") if fence else (0, 0)
        grant = http.CallersGrant(tuple(map(int, fields)))
    revisions = re.findall(rb"(?:^|,) *(\d{1,18}) *(?=,|\Z)", headers.get(http.REVISION, b""))
    expected = http.Received(grant, max(map(int, revisions), default=0))
    seen = _received(headers)
    assert seen == [expected, expected], f"{seen} in place of {expected}"
    assert http._REQUEST.get(None) is None, "the headers have outlived their request"
