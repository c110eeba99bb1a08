"""The codec record: the name of the codec that wrote a resource's values.

Pure: no I/O, no clock, no randomness. Servers store the name and never decode a value. See
docs/internals/client.md for the protocol.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from folkmoot.core.errors import BadCommand, CommandError, RemoteProtocolError

CODEC_KEY = "folkmoot.codec"
"""The configuration key of a `CodecClaim`. It also names the change event and a WELCOME flag."""
DEFAULT_CODEC = "msgpack"
BUILT_IN_CODECS = (DEFAULT_CODEC, "json", "bytes")
CUSTOM_CODEC = "custom"
"""The name recorded for any other codec. It identifies no code, so clients cannot be tricked into
running any.
"""
TYPES_WITH_CODEC = frozenset(
    {
        "election",
        "group",
        "list",
        "map",
        "multi_map",
        "queue",
        "sorted_map",
        "topic",
        "tree",
        "value",
    }
)
_NAME = re.compile(r"[a-z0-9_.-]{0,32}")


class CodecMismatch(CommandError):
    """A command used the wrong codec. The client re-encodes it with the one named in `data`."""

    code = "folkmoot.codec_mismatch"


class CodecClaim(NamedTuple):
    """The codec information in a command that addresses its resource by name.

    The default value claims nothing, and only asks for the recorded codec.
    """

    codec: str = ""
    """The name to record if the resource has neither a record nor values."""
    follows: bool = False
    """Whether to reject the command if the record calls for a different codec."""
    resource_id: int = 0
    """The resource that the name must still refer to, or 0 for any."""
    is_repeated: bool = False
    """Whether this is a retry that may already be in the log. If so, it must not be refused."""


def followed(record: str) -> str:
    """Return the codec that a client uses if it was not given one."""
    return record if record in BUILT_IN_CODECS else DEFAULT_CODEC


def check_codec_name(name: str) -> None:
    """Raise BadCommand unless the name can be recorded. Later releases may add names."""
    if not _NAME.fullmatch(name):
        raise BadCommand(f"codec name {name[:40]!r} is invalid: use a name such as 'json'")


def claim_in(config: Mapping[str, object]) -> CodecClaim:
    """Return the claim in a configuration that has one. Raises BadCommand if it is malformed."""
    fields = config[CODEC_KEY]
    if fields is None:
        return CodecClaim()
    if type(fields) is not list or tuple(map(type, fields)) != (str, bool, int, bool):
        raise BadCommand(f"{CODEC_KEY} must be nil or [codec, follows, resource id, repeated]")
    check_codec_name(fields[0])
    return CodecClaim(*fields)


def encode_refusal(index: int, records: Mapping[int, str]) -> str:
    """Return the message of REFUSED_COMMANDS: the records at a log index, by sequence number."""
    return " ".join([str(index), *(f"{sequence}={one}" for sequence, one in records.items())])


def decode_refusal(message: str) -> tuple[int, dict[int, str]]:
    """Undo `encode_refusal`."""
    try:
        index, *fields = message.split()
        pairs = (field.split("=") for field in fields)
        return int(index), {int(sequence): record for sequence, record in pairs}
    except ValueError:
        raise RemoteProtocolError(f"malformed codec refusal {message[:40]!r}") from None


def without_claim(config: Mapping[str, object]) -> dict[str, object]:
    """Return the configuration without the codec claim, leaving the machine's own settings."""
    return {key: config[key] for key in config if key != CODEC_KEY}
