"""Conversion between stored bytes and the JSON text that the data browser shows and edits.

Large values are not decoded, because this code runs in the server's process and must not delay
Raft.
"""

from __future__ import annotations

import base64
import json
from contextlib import suppress

import attrs

from folkmoot.core.errors import UsageError
from folkmoot.primitives.maps.counter_map_machine import INT_MAX
from folkmoot.primitives.values import json_form
from folkmoot.primitives.values.encoding import DecodeError
from folkmoot.primitives.values.stored_values import AmbiguousCodec, StoredCodec, choose_codec
from folkmoot.server.admin.data_sources import Source
from folkmoot.server.admin.page_data import Parameters

PREVIEW_BYTES_MAX = 2 << 10
PREVIEW_CHARS_MAX = 200
EDIT_BYTES_MAX = 64 << 10


@attrs.frozen
class Encoding:
    """A resource's codec, or None with a warning if it is unknown."""

    codec: StoredCodec | None
    label: str
    warning: str = ""

    @property
    def name(self) -> str:
        """The name of the codec, or an empty string."""
        return self.codec.name if self.codec else ""

    def preview(self, data: bytes) -> dict[str, object]:
        """Describe a value for a listing."""
        if len(data) > PREVIEW_BYTES_MAX:
            return {"size": len(data), "preview": None}
        text, warning = self._text(data)
        if len(text) > PREVIEW_CHARS_MAX:
            text = text[:PREVIEW_CHARS_MAX] + "…"
        return {"size": len(data), "preview": text, "warning": warning}

    def full(self, data: bytes) -> dict[str, object]:
        """Describe a value for the editor."""
        is_truncated = len(data) > EDIT_BYTES_MAX
        if is_truncated:  # truncated text is never valid JSON, so it cannot be saved by mistake
            text = f"{data[:PREVIEW_BYTES_MAX]!r}…"
        else:
            text, _ = self._text(data, indent=2)
        return {"size": len(data), "text": text, "codec": self.name, "is_truncated": is_truncated}

    def parse(self, text: str) -> bytes:
        """Return the bytes to store for the editor's text. Raises UsageError."""
        if self.codec is None:
            raise AmbiguousCodec(self.warning)
        try:
            form = json_form.loads(text)
            if self.name == "bytes" and isinstance(form, str):
                return form.encode()
        except ValueError as error:
            raise UsageError(
                f'the value is not valid JSON: {error}. Write a string in quotes, "like this"'
            ) from None
        return json_form.stored_from_form(form, self.codec.name)

    def _text(self, data: bytes, indent: int | None = None) -> tuple[str, str]:
        """Return the JSON text, or the bytes if there is no codec, and any warning."""
        if self.codec is None:
            return repr(data), ""
        if self.name == "bytes":
            with suppress(UnicodeDecodeError):
                return _dumps(data.decode()), ""
        with suppress(DecodeError, RecursionError):
            return _dumps(json_form.to_form(self.codec.decode(data)), indent), ""
        return _dumps({json_form.RAW: base64.b64encode(data).decode()}), f"not valid {self.name}"


def _dumps(form: object, indent: int | None = None) -> str:
    text = ""
    for part in json.JSONEncoder(ensure_ascii=False, indent=indent).iterencode(form):
        text += part
        # Indentation multiplies the size of a deeply nested value, so start over without it.
        if indent and len(text) > 4 * EDIT_BYTES_MAX:
            return _dumps(form)
    return text.encode(errors="backslashreplace").decode()  # escapes lone surrogates


def encoding_of(source: Source, given: Parameters) -> Encoding:
    """Return the codec with which to show and edit a resource's values.

    A type with a fixed codec always uses that one. Otherwise the caller's choice comes first, then
    the recorded codec. Stored values cannot identify a codec: b"A" is also 65 in msgpack.
    """
    where, option = f"{source.type} {source.name!r}", "the Codec menu"
    explicit = given.text("codec") if source.kind.has_codec else ""
    recorded = source.kind.fixed_codec or source.codec
    if explicit or recorded:
        codec = choose_codec(where, recorded, explicit=explicit, option=option)
        return Encoding(codec, explicit or f"{recorded} (recorded)")
    warning = f"{where} has no recorded codec: choose the one that its application uses in {option}"
    return Encoding(None, "No codec recorded", warning)


def parse_integer(text: str) -> int:
    """Return a counter's value from the editor's text. Raises UsageError."""
    with suppress(ValueError):
        value = json_form.from_form(json_form.loads(text)) if len(text) < 100 else None
        if type(value) is int and -INT_MAX - 1 <= value <= INT_MAX:
            return value
    raise UsageError(f"a counter cannot hold {text[:40]!r}: enter a 64-bit integer")
