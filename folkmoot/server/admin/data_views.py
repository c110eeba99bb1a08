"""The data browser's read endpoints. Their responses are private to the console, and may change."""

from __future__ import annotations

from anyio import lowlevel, to_thread

from folkmoot.server.admin.data_sources import Source, find_source
from folkmoot.server.admin.data_values import Encoding, encoding_of
from folkmoot.server.admin.page_data import PARTIES_MAX, Parameters
from folkmoot.server.admin.questions import Conversation

PENDING_MAX = 10


async def entries(connection: Conversation, given: Parameters) -> object:
    """Return one page of a resource's data, or None if there is none to browse."""
    source = await find_source(connection, given.text("name"))
    if source is None:
        return None
    page, encoding = await source.page(given), encoding_of(source, given)
    rows = []
    for one in page.entries:
        rows.append({"key": one.key, **one.details, **encoding.preview(one.data)})
        await lowlevel.checkpoint()  # let the server run between values
    rows += [{"key": one.key, **one.details, "size": None, "preview": None} for one in page.unread]
    return {
        "name": source.name,
        "id": source.id,
        "type": source.type,
        "title": source.kind.title,
        "edits": source.kind.edits,
        "has_keys": source.kind.has_keys,
        "has_codec": source.kind.has_codec,
        "may_edit": connection.may("write", source.name),
        "codec": encoding.name,
        "codec_label": encoding.label,
        "codec_warning": encoding.warning,
        "rows": rows,
        "next": page.next,
        "running": await _running(source, encoding) if source.type == "queue" else {},
        "pending": await _pending(source, encoding) if source.type == "queue" else None,
    }


async def _running(queue: Source, encoding: Encoding) -> dict[int, object]:
    """Return the keys and values of the running jobs that the page lists, by job ID."""
    found: dict[int, object] = {}
    _, rows = await queue.connection.read(queue.id, "running", 0, PARTIES_MAX)
    for _, job, value, _, key, *_ in rows:
        found[job] = {"key": key, **encoding.preview(value)}
        await lowlevel.checkpoint()
    return found


async def _pending(queue: Source, encoding: Encoding) -> dict[str, list[object]]:
    """Return the first jobs that can be delivered, and the first delayed ones."""
    ready = await queue.connection.read(queue.id, "next", PENDING_MAX)
    _, delayed = await queue.connection.read(queue.id, "delayed", 0, 0, PENDING_MAX)
    now_ms = queue.connection.server.replica.local.estimated_log_time()
    found: dict[str, list[object]] = {"ready": [], "delayed": []}
    for state, rows in ("ready", [(now_ms, one) for one in ready]), ("delayed", delayed):
        for due_ms, (job, value, attempts, _) in rows:
            row = {"job": job, "attempts": attempts, "seconds": max(0, due_ms - now_ms) / 1000}
            found[state].append(row | encoding.preview(value))
            await lowlevel.checkpoint()
    return found


async def entry(connection: Conversation, given: Parameters) -> object:
    """Return one value, with its version if it has one, or None if the value does not exist."""
    source = await find_source(connection, given.text("name"), "linearizable")
    if source is None or (found := await source.entry(given)) is None:
        return None
    encoding = encoding_of(source, given)
    return {"id": source.id, **found.details, **await to_thread.run_sync(encoding.full, found.data)}


READS = entries, entry
"""The browser's reads. Each is served at /data/NAME, where NAME is the function's name."""
