"""The methods of `Cluster` that list, inspect and delete resources, and ask for the status."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import (
    Any,
)

from folkmoot.client.client import Client
from folkmoot.client.deadline import Deadline, Retry
from folkmoot.client.explanation import Explanation, explanation
from folkmoot.client.session.resources import check_name
from folkmoot.core import lazy_attrs
from folkmoot.core.errors import (
    ResourceDeleted,
)
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.values.stored_values import describe_stored, record_codec

_PAGE = 1000


@lazy_attrs.frozen
class ResourceInfo:
    """A resource, as listed by `Cluster.resources()`."""

    name: str
    id: int
    type_name: str
    type_version: int
    config: Mapping[str, Any]
    sessions: int
    """Number of sessions that have the resource open."""
    broken: str | None = None
    """Why the resource's state machine failed, or `None`. A broken resource can only be deleted."""


Resources = list[ResourceInfo]


class ClusterResources:
    """The methods that `Cluster` inherits for managing resources of any type."""

    _client: Client

    async def resources(self, *, prefix: str = "", timeout: Duration | None = None) -> Resources:
        """List resources in name order.

        The list is read in pages, so it can miss concurrent creations and deletions.

        Args:
            prefix: List only names that start with this string.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            One `ResourceInfo` for each resource.
        """
        directory, found, after = self._client.directory, Resources(), ""
        left = Deadline(timeout)
        while True:
            page = (prefix, after, _PAGE)
            rows, _ = await directory.query("list", *page, timeout=left.seconds())
            found += [ResourceInfo(*row) for row in rows]
            if len(rows) < _PAGE:
                return found
            after = rows[-1][0]

    async def delete(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Delete a resource and its contents for all clients.

        Clients that use it get `ResourceDeleted`. Deleting a held lock or election ends mutual
        exclusion: another client can acquire it before the old holder is notified.

        Args:
            name: The resource's name.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            Whether the resource existed.
        """
        check_name(name, self._client.limits.name_bytes_max)
        directory, left = self._client.directory, Deadline(timeout)
        row, _ = await directory.query("find", name, timeout=left.seconds())
        if row is None:
            return False
        # Another client may delete the resource first, or the cluster may remove it as unused.
        with suppress(ResourceDeleted):
            while ahead := await directory.command("delete", row[1], timeout=left.seconds()):
                # The resource's fencing tokens are ahead of the log index, so a new resource could
                # repeat them. Advance the log with commands that do nothing, and try again.
                for _ in range(min(ahead - 1, 100, self._client.config.outbox_max // 2)):
                    directory.send("choice_over", 0).abandon()
        return True

    async def exists(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Return whether a resource exists, without creating it.

        Args:
            name: The resource's name.
            timeout: Seconds to wait for the response.
        """
        return await describe_stored(self._client, name, timeout=timeout) is not None

    async def codec_of(self, name: str, *, timeout: Duration | None = None) -> str | None:
        """Return a resource's recorded codec, without creating the resource.

        A resource records the codec of its first value, or the `codec=` of a proxy that watches or
        consumes it while it is empty. The record ends with the resource, including an empty one
        that is removed when no client uses it.

        An explicit `codec=` never changes an existing record, and a write that contradicts the
        record logs one warning. `codec="bytes"` gives raw access to values of any codec, so its
        writes leave no record and log no warning.

        Without a record, or with the record `custom` that any codec object leaves, a proxy without
        `codec=` uses MessagePack.

        The first value that a proxy without `codec=` writes must also be valid MessagePack, or
        valid in the codec that the client last saw. If the record differs, that write takes a
        second round trip. Rarely, it raises `CommandError`, because the record or the connection
        changed while later commands were in flight. It was not applied, so repeat it.

        Args:
            name: The resource's name.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            `"msgpack"`, `"json"`, `"bytes"` or `"custom"`; `None` without a record or resource.
        """
        info = await describe_stored(self._client, name, timeout=timeout)
        return None if info is None else info.codec

    async def set_codec(
        self, name: str, codec: str | None, *, timeout: Duration | None = None
    ) -> None:
        """Record the codec of a resource's existing values. They are not checked or converted.

        This needs the `write` permission. Open proxies switch when the change reaches them. Reopen
        a cached view to decode its values again.

        Folkmoot can tell two codecs apart in just one case, MessagePack values in a resource whose
        record is `json`:

        - A proxy without `codec=` reads both. It writes JSON, or MessagePack for what JSON cannot
          hold, such as `bytes`.
        - With `codec="msgpack"`, it writes MessagePack and reads both, but a JSON number from 0 to
          9 raises `DecodeError`. `if_value=`, `List.index` and `List.remove` take such a digit for
          MessagePack.
        - With `codec="json"`, it writes and reads JSON. MessagePack raises `DecodeError`.

        The JSON numbers 0 to 9 have the same bytes as the MessagePack integers 48 to 57. In such a
        resource, clients write those integers in a longer form, so a first write may be repeated as
        `codec_of()` describes.

        A multimap can hold a value once per codec. In a transaction, it finds only the proxy's own
        encoding.

        Args:
            name: The resource's name.
            codec: `"msgpack"`, `"json"`, `"bytes"` or `"custom"`; `None` removes the record.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Raises:
            UsageError: The resource does not exist, or has no choice of codec.
        """
        await record_codec(self._client, name, codec, timeout=timeout)

    async def status(self, *, timeout: Duration | None = None) -> dict[str, Any]:
        """Return the connected server's view of the cluster. Works without a leader.

        Args:
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        return await self._ask("status", timeout=timeout)

    async def explain(self, name: str, *, timeout: Duration | None = None) -> Explanation:
        """Report a resource's recent events, such as who acquired a lock and why it was lost.

        The connected server responds from its own bounded journal, even without a leader.

        Args:
            name: The resource's name.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            An `Explanation`, which prints as a readable report.
        """
        check_name(name, self._client.limits.name_bytes_max)
        return explanation(name, await self._ask("explain", name, timeout=timeout))

    async def _ask(self, question: str, *args: object, timeout: Duration | None) -> dict[str, Any]:
        """Send a read-only admin request to the connected server, retrying temporary errors."""
        client = self._client
        left = Deadline(client.default_timeout_s if timeout is None else timeout)
        retry = Retry(client, left, is_established=False)
        return dict(await retry.run(lambda: client.admin(question, *args, timeout=left.seconds())))


publish(globals())
