"""What a client knows about a resource's codec record."""

import pytest

from folkmoot.client.session.codec_state import CodecState
from folkmoot.core.errors import RemoteProtocolError


@pytest.mark.parametrize(("index", "codec"), [(8, "json"), (9, "bytes"), (10, "bytes")])
def test_an_older_record_is_ignored(index, codec):
    state = CodecState()
    state.learn("json", 9)
    state.learn("bytes", index)
    assert state.likely == codec


def test_a_record_must_be_a_string():
    with pytest.raises(RemoteProtocolError, match="must be a string"):
        CodecState().learn(7, 9)


def test_readers_of_deleted_resources_follow_the_successor():
    first, second, third = CodecState(), CodecState(), CodecState()
    second.succeed(first)
    third.learn("json", 9)
    third.succeed(second)
    assert first.followed == second.followed == "json"
    third.learn("bytes", 10)
    assert first.followed == second.followed == "bytes"
