"""A client decodes results and events with fewer checks, but still refuses a wrong shape."""

import msgpack
import pytest

from folkmoot.client.session.events import decode_batch
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol import codec
from folkmoot.core.protocol.client_frames import EVENTS, READ_RESULTS, RESULTS, decode_reply
from folkmoot.core.protocol.codec import pack


@pytest.mark.parametrize("frame_type", [RESULTS, READ_RESULTS])
@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ([-1, 1, [], None], "field 1 is -1"),
        ([1, -1, [], None], "field 2 is -1"),
        ([True, 1, [], None], "field 1 is bool"),
        ([1, 1, {}, None], "field 3 is dict"),
        ([1, 1, [], 0], "field 4 is int"),
        ([1, 1, []], "4 fields"),
        ({"a": 1}, "4 fields"),
        ([1, 1, [msgpack.ExtType(1, b"")], None], "extension"),
        ([1, 1, [msgpack.Timestamp(1)], None], "malformed"),
    ],
)
def test_malformed_results_are_refused(frame_type, fields, message):
    with pytest.raises(RemoteProtocolError, match=message):
        decode_reply(frame_type, msgpack.packb(fields))


def test_a_long_reply_cannot_declare_more_than_it_has():
    with pytest.raises(RemoteProtocolError, match="ends before what it announces"):
        decode_reply(EVENTS, b"\xdc\x02\x00" * 3 + bytes(600))


@pytest.mark.parametrize("batch", [None, [1, 0], [1, 0, b""], [True, 0, []], "abc", b"abc"])
def test_a_malformed_batch_is_refused(batch):
    with pytest.raises(RemoteProtocolError, match="a batch must be"):
        decode_batch(batch)


@pytest.mark.parametrize(
    "event",
    [
        *(None, 1, "text", [1, "kind", None], [0] * 600),
        *map(pack, [None, "abc", b"abc", [1, "kind"], [1, 2, 3], [True, "kind", None]]),
        pack({"a": 1, "b": 2, "c": 3}),
    ],
)
@pytest.mark.parametrize("keys_leak", [False, True])
def test_a_malformed_event_is_refused(event, keys_leak, monkeypatch):
    monkeypatch.setattr(codec, "_KEYS_LEAK", keys_leak)
    with pytest.raises(RemoteProtocolError, match="an event must be"):
        decode_batch([1, 0, [event]])
