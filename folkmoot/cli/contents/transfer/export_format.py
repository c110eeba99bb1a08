"""The records of an export file, which docs/export.md specifies. Pure: no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from typing import Any

import attrs

from folkmoot.cli.contents.adapter_base import Adapter, Record
from folkmoot.cli.contents.adapters import ADAPTERS
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.codec_record import BUILT_IN_CODECS, CUSTOM_CODEC
from folkmoot.core.state.contract.signature import DURATION_MAX_MS
from folkmoot.primitives.base.options import time_to_live
from folkmoot.primitives.maps.map_entries import RawEntry
from folkmoot.primitives.values.encoding import CodecName
from folkmoot.primitives.values.json_form import from_form, to_form

MARK, VERSION = "folkmoot_export", 1
HEADER = re.compile(rf'\{{\s*"{MARK}"\s*:')
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False).encode


def to_line(record: Record) -> bytes:
    """Return one line of UTF-8, without characters that terminals or editors interpret."""
    text = _encode(record)
    return (text if text.isprintable() else json.dumps(record)).encode() + b"\n"


@attrs.define
class Section:
    """One resource of an export."""

    name: str
    adapter: type[Adapter]
    codec: str | None
    """The resource's codec record."""
    encoding: CodecName
    """The codec that converts between the file's values and stored bytes."""
    settings: Record = attrs.Factory(dict)
    line: int = 0
    count: int = 0
    is_codec_explicit: bool = False
    outcome: Record = attrs.Factory(dict)
    """What `import --replace` or `--missing` adds to the summary."""

    def summary(self) -> Record:
        """Return the row that commands print."""
        row = {"name": self.name, "type": self.adapter.type_name, "entries": self.count}
        return row | self.outcome

    def heading(self) -> Record:
        """Return the record that starts the section."""
        record: Record = {"resource": self.name, "type": self.adapter.type_name}
        if not self.adapter.fixed_codec:
            record["codec"] = self.codec
            if self.encoding != self.codec:
                record["encoding"] = self.encoding
        if self.settings:
            record["settings"] = to_form(self.settings)
        return record

    @classmethod
    def from_heading(cls, record: Record, line: int) -> Section:
        """Reverse `heading`. Raises UsageError."""
        adapter = ADAPTERS[_one_of("type", record.get("type"), tuple(ADAPTERS))]
        optional = () if adapter.fixed_codec else ("codec", "encoding")
        check_fields(record, ("resource", "type"), (*optional, "settings"))
        codec = _one_of("codec", record.get("codec"), (*BUILT_IN_CODECS, CUSTOM_CODEC, None))
        implied = adapter.fixed_codec or ("bytes" if codec == CUSTOM_CODEC else codec)
        allowed = (implied,) if implied else tuple(BUILT_IN_CODECS)
        encoding = _one_of("encoding", record.get("encoding", implied or "msgpack"), allowed)
        settings = from_form(record.get("settings", {}))
        if not isinstance(settings, dict):
            raise UsageError(f'"settings" is {settings!r:.40}: expected an object')
        return cls(_text("resource", record["resource"]), adapter, codec, encoding, settings, line)

    def to_record(self, entry: RawEntry) -> Record:
        """Return the record of an entry."""
        record = self.adapter.to_record(entry, self.encoding)
        if entry.ttl is not None:
            record["ttl"] = entry.ttl
        if entry.expires_at is not None:
            record["expires_at"] = entry.expires_at
        return record

    def from_record(self, record: Record) -> RawEntry:
        """Reverse `to_record` for the section's next entry. Raises UsageError."""
        check_fields(record, self.adapter.fields, self.adapter.optional_fields)
        _text("key", record.get("key", ""))
        ttl, expires_at = record.get("ttl"), record.get("expires_at")
        ttl_max = DURATION_MAX_MS / 1000
        if ttl is not None and (type(ttl) not in (int, float) or not 0 < ttl <= ttl_max):
            raise UsageError(f'"ttl" is {ttl!r:.40}: expected seconds above 0, up to {ttl_max:.0f}')
        time_to_live(ttl, expires_at)
        key, data = self.adapter.from_record(record, self.encoding, self.count)
        return RawEntry(key, data, ttl, expires_at)


def check_fields(record: Record, required: Collection[str], optional: Collection[str] = ()) -> None:
    """Raise UsageError for a missing or unknown field."""
    for field in record:
        if field not in required and field not in optional:
            known = ", ".join((*required, *optional))
            raise UsageError(f"unknown field {field!r:.40}: this record takes {known}")
    for field in required:
        if field not in record:
            raise UsageError(f'the field "{field}" is missing')


def _one_of(field: str, value: object, allowed: tuple[str | None, ...]) -> Any:
    if value not in allowed:
        expected = " or ".join(map(json.dumps, allowed))
        raise UsageError(f'"{field}" is {json.dumps(value):.40}: expected {expected}')
    return value


def _text(field: str, value: object) -> str:
    if not isinstance(value, str) or value.encode(errors="replace").decode() != value:
        raise UsageError(f'"{field}" is {value!r:.40}: expected a valid Unicode string')
    return value
