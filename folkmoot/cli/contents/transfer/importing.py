"""An import in three steps: read the file, check it against the cluster, and write."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from folkmoot.cli.common.values import encoding_errors, tag_doubt
from folkmoot.cli.contents.adapter_base import Adapter, Record
from folkmoot.cli.contents.adapters import ADAPTERS
from folkmoot.cli.contents.map_adapters import MultiMapAdapter, StoredAsMap
from folkmoot.cli.contents.transfer.export_format import MARK, VERSION, Section, check_fields
from folkmoot.cli.contents.transfer.readers.source import LineError, Member, Notify, Source
from folkmoot.cli.contents.transfer.replace import Replacement
from folkmoot.cli.contents.transfer.spool import Spool
from folkmoot.cli.contents.transfer.type_check import check_types
from folkmoot.core.diagnostics.limit_advice import size_allowed
from folkmoot.core.errors import ResourceTypeError, UsageError
from folkmoot.primitives.maps.map_entries import RawEntry
from folkmoot.primitives.values.json_form import to_form
from folkmoot.primitives.values.stored_values import AmbiguousCodec, describe_stored

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster

_UNDER_ANOTHER_NAME = (
    'under another name (pass --into NAME, or edit the "resource" field if the file has several)'
)


async def plain_section(target: Adapter, codec: str | None) -> Section:
    """Describe the target of a plain file."""
    if target.fields != ("key", "value"):
        raise ResourceTypeError(f"{target} has no keys with values: import an object into a map")
    encoding = (await target.values_for_write(codec)).codec
    record = None if encoding == "bytes" else encoding
    return Section(target.name, type(target), record, encoding, is_codec_explicit=bool(codec))


class Import:
    """The contents of one file. Only `write` and `add_missing` change the cluster."""

    def __init__(
        self, spool: Spool, notify: Notify, *, replaces: bool = False, overwrites: bool = True
    ) -> None:
        self.sections: list[Section] = []
        self.has_written = False
        self._prefixes: list[str] = []
        """The name prefixes of which the export has every data resource that existed."""
        self._spool, self._notify, self._replaces = spool, notify, replaces
        self._overwrites = overwrites

    @property
    def count(self) -> int:
        """The number of entries."""
        return sum(section.count for section in self.sections)

    def read_object(
        self, section: Section, members: Iterable[Member], *, splits_lists: bool, is_tagged: bool
    ) -> None:
        """Read a plain file. Unless `is_tagged`, no tag has a special meaning.

        A list for a multimap is several values if `splits_lists`, and is otherwise refused.
        """
        self.sections.append(section)
        doubt = ""
        for line, key, found in members:
            try:
                if not is_tagged and not doubt and (doubt := tag_doubt(found)):
                    self._notify(f"key {key!r:.60} is {doubt}")
                is_several = section.adapter is MultiMapAdapter and isinstance(found, list)
                if is_several and not splits_lists:
                    raise UsageError(
                        "a list could be one value of the multimap or several: pass the file's "
                        "format, such as --format json, to add each item, and write [[1, 2]] for "
                        "a list that is one value"
                    )
                for value in found if is_several else [found]:
                    is_raw = section.encoding == "bytes" and isinstance(value, str)
                    form = value if is_tagged else to_form(value)
                    self._add(
                        {"key": key, "value": to_form(value.encode()) if is_raw else form}, line
                    )
            except (UsageError, UnicodeError) as error:
                raise LineError(line, f"key {key!r:.60}: {error}") from None
            except RecursionError:
                raise LineError(line, "the value is nested too deeply") from None
        if self._replaces and not section.count:
            raise UsageError(
                f"the file has no entries, so --replace would empty {section.name!r}: check the "
                f"command that produced it, or run `folkmoot clear {shlex.quote(section.name)}`"
            )
        self._check_entries()

    def read_export(self, source: Source) -> None:
        """Read an export, which must be complete."""
        line, header = source.line, source.value()
        if (version := header[MARK]) != VERSION:
            advice = "upgrade Folkmoot" if type(version) is int else f"write the number {VERSION}"
            raise LineError(line, f"unknown export format {version!r:.20}: {advice}")
        self._prefixes = prefixes = header.get("prefixes", [])
        if type(prefixes) is not list or any(type(one) is not str for one in prefixes):
            raise LineError(line, f'"prefixes" is {prefixes!r:.40}: expected a list of strings')
        is_complete = False
        while source.peek():
            line, record = source.line, source.value()
            if is_complete:
                raise LineError(line, 'text follows the "end" record: import one export at a time')
            if not isinstance(record, dict):
                raise LineError(line, f"expected a JSON object, found {record!r:.40}")
            try:
                self._read_record(record, line)
            except UsageError as error:
                raise LineError(line, error) from None
            is_complete = "end" in record
        if not is_complete:
            raise LineError(line, 'the file is truncated, as no "end" record follows: export again')
        self._check_entries()

    def _read_record(self, record: Record, line: int) -> None:
        if "resource" in record:
            self.sections.append(Section.from_heading(record, line))
        elif "end" in record:
            check_fields(record, ("end",), ("resources", "entries"))
            for field, found in (("resources", len(self.sections)), ("entries", self.count)):
                if record.get(field, found) != found:
                    raise UsageError(
                        f"the export had {record[field]!r:.20} {field}, but the file has {found}: "
                        f'if you edited it, remove "{field}" from this line'
                    )
        elif "skipped" in record:
            check_fields(record, ("skipped", "reason"))
        elif self.sections:
            self._add(record, line)
        else:
            raise UsageError('a "resource" record must precede the first entry')

    def _add(self, record: Record, line: int) -> None:
        section = self.sections[-1]
        with encoding_errors():
            entry = section.from_record(record)
        self._spool.add(len(self.sections) - 1, line, entry)
        section.count += 1

    def _check_entries(self) -> None:
        names: dict[str, Section] = {}
        for number, section in enumerate(self.sections):
            key = None
            try:
                if (first := names.setdefault(section.name, section)) is not section:
                    raise UsageError(f"{section.name!r} is also on line {first.line}: remove one")
                if check := section.adapter.entry_check(section.settings):
                    for entry in self._spool.entries(number):
                        key = entry.key
                        check(entry)
            except UsageError as error:
                line = section.line if key is None else self._spool.line_of(number, key)
                raise LineError(line, error) from None

    def rename(self, name: str) -> None:
        """Import the file's only resource under another name."""
        if len(self.sections) != 1:
            raise UsageError(
                f"--into needs a file with one resource; this has {len(self.sections)}: "
                'to rename one of them, edit its "resource" field'
            )
        self.sections[0].name, self._prefixes = name, []

    async def check(self, cluster: Cluster, timeout_s: float) -> None:
        """Compare the file with the cluster's limits and existing resources."""
        for number, section in enumerate(self.sections):
            first = next(self._spool.entries(number), None)
            try:
                await _check_target(cluster, section, first, timeout_s)
            except UsageError as error:
                raise LineError(section.line, error) from None
            target = section.adapter(cluster, section.name, timeout_s, section.settings)
            await self._check_sizes(target, number)

    async def _check_sizes(self, target: Adapter, number: int) -> None:
        """Raise LineError for a key or value that would be written, and is too large."""
        limits = target.cluster.client.limits
        for line, entry in self._spool.oversized(number, limits):
            what, size_bytes = "key", len(entry.key.encode())
            if size_bytes <= limits.key_bytes_max:
                what, size_bytes = "value", len(entry.data)
                if not await self._would_write(target, number, entry):
                    continue
            allowed = size_allowed(setting := f"{what}_bytes_max", getattr(limits, setting))
            raise LineError(line, f"the {what} has {size_bytes} bytes; {allowed}")

    async def _would_write(self, target: Adapter, number: int, entry: RawEntry) -> bool:
        if self._overwrites:
            return True
        # Only keys are added independently. A list is compared with the file as a whole.
        entries = iter([entry]) if isinstance(target, StoredAsMap) else self._spool.entries(number)
        return sum([count async for count in target.add_missing(entries, dry_run=True)]) > 0

    async def lacking(self, cluster: Cluster, timeout_s: float) -> list[str]:
        """With --replace, name the data resources that the export covers but does not contain."""
        names = {
            info.name
            for prefix in (self._prefixes if self._replaces else ())
            for info in await cluster.resources(prefix=prefix, timeout=timeout_s)
            # Never suggest deleting an ID generator, which would then issue its IDs again.
            if info.type_name in ADAPTERS and not ADAPTERS[info.type_name].why_not_restored
        }
        return sorted(names - {section.name for section in self.sections})

    async def check_types(self, cluster: Cluster, timeout_s: float) -> None:
        """Compare the types of the file's values with those of the stored values."""
        for number, section in enumerate(self.sections):
            target = section.adapter(cluster, section.name, timeout_s)
            keeps_others = not self._replaces
            await check_types(
                target,
                section.encoding,
                self._spool,
                number,
                keeps_others=keeps_others,
                overwrites=self._overwrites,
            )

    async def count_surplus(self, cluster: Cluster, timeout_s: float) -> None:
        """Note how many entries `write` would delete."""
        for number, section in enumerate(self.sections):
            target = section.adapter(cluster, section.name, timeout_s, section.settings)
            if replacement := self._replacement(target, number):
                section.outcome["removed"] = 0
                async for _ in replacement.surplus():
                    section.outcome["removed"] += 1

    async def add_missing(
        self,
        cluster: Cluster,
        timeout_s: float,
        on_progress: Callable[[int], None],
        *,
        dry_run: bool,
    ) -> None:
        """Write, or with `dry_run` only count, the entries that the cluster lacks."""
        done = 0
        for number, section in enumerate(self.sections):
            target = section.adapter(cluster, section.name, timeout_s, section.settings)
            section.outcome = {"added": 0}
            if target.why_not_restored:
                section.outcome["skipped"] = target.why_not_restored
                self._notify(f"skipped {target}: {target.why_not_restored}")
                continue
            target.write_as(section.codec)
            async for count in target.add_missing(self._spool.entries(number), dry_run=dry_run):
                self.has_written |= count > 0 and not dry_run
                section.outcome["added"] += count
                on_progress(done + section.outcome["added"])
            on_progress(done := done + section.count)
            if left := section.count - section.outcome["added"]:
                self._notify(
                    f"{target} keeps its current contents in place of {left:,} of the file's "
                    f"entries: to compare them, import a copy {_UNDER_ANOTHER_NAME}"
                )

    def _replacement(self, target: Adapter, number: int) -> Replacement | None:
        if self._replaces and isinstance(target, StoredAsMap):
            return Replacement(target, self._spool, number)
        return None

    async def write(
        self, cluster: Cluster, timeout_s: float, on_progress: Callable[[int], None]
    ) -> None:
        """Write every section."""
        done = 0
        for number, section in enumerate(self.sections):
            target = section.adapter(cluster, section.name, timeout_s, section.settings)
            target.write_as(section.codec)
            if replacement := self._replacement(target, number):
                if (removed := await replacement.apply_atomically()) is not None:
                    section.outcome = {"removed": removed, "atomic": True}
                    self.has_written = True
                    on_progress(done := done + section.count)
                    continue
                self._notify(
                    f"{target} cannot be replaced in one request: writing the file's entries "
                    "first, then deleting the others"
                )
            async for count in target.load(self._spool.entries(number)):
                self.has_written = True
                on_progress(done := done + count)
            if replacement:
                self.has_written = True
                section.outcome = {"removed": await replacement.delete_surplus(), "atomic": False}


async def _check_target(
    cluster: Cluster, section: Section, first: RawEntry | None, timeout_s: float
) -> None:
    info = await describe_stored(cluster.client, section.name, timeout=timeout_s)
    if info is None:
        return

    def require(what: str, found: object, wanted: object) -> None:
        if found != wanted:
            raise UsageError(
                f"{section.name!r} exists with {what} {found}, but the import has {wanted}: "
                f"to keep both, import it {_UNDER_ANOTHER_NAME}. Delete the resource only if you "
                "do not need its present contents"
            )

    require("type", info.type_name, section.adapter.type_name)
    target = section.adapter(cluster, section.name, timeout_s, section.settings)
    if (settings := await target.settings()) != section.settings:  # only counters have any
        bounds = _bounds(section.settings)
        raise UsageError(
            f"{target} has bounds {_bounds(settings)}, but the import has {bounds}: run "
            f"`folkmoot configure {shlex.quote(section.name)} bounds={bounds}` first, or import "
            f"it {_UNDER_ANOTHER_NAME}"
        )
    is_opaque = section.codec is None and section.encoding == "bytes"
    if first is None or is_opaque or not ((stored := await target.samples(1)) or info.codec):
        return
    # If the resource records no codec, skip this check when --codec was given, or when the first
    # stored value equals the file's, as it does after an interrupted import.
    if info.codec or not (section.is_codec_explicit or stored == [first.data]):
        try:
            require("codec", (await target.values(None)).codec, section.encoding)
        except AmbiguousCodec:
            raise UsageError(
                f"{target} may hold JSON or msgpack, and the import has {section.encoding}: "
                "record its codec with `folkmoot codec NAME CODEC`"
            ) from None


def _bounds(settings: Record) -> str:
    return f"{settings.get('low', 'none')},{settings.get('high', 'none')}"
