"""`pub` and `sub`: topics from a shell."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import NAME, SECONDS, Whole
from folkmoot.cli.common.data_options import codec_option, type_option, value_of
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import DataCommand, Options
from folkmoot.cli.common.value_forms import input_type, raw_option, reader, tagged_option
from folkmoot.cli.contents.resources import tell_if_absent
from folkmoot.core.errors import OperationTimeout, PermissionDenied

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.cli.common.values import Codec, Type, TypedValues
    from folkmoot.primitives.messaging.topic import Topic, TopicItem, TopicRetention

age_option = click.option(
    "--age", type=SECONDS, metavar="SECONDS", help="For a new topic, how long to keep messages."
)
idle_option = click.option(
    "--remove-idle", is_flag=True, help="With --age, remove a new topic once empty and unused."
)


def _retention(age: float | None, remove_idle: bool) -> TopicRetention:
    if remove_idle and age is None:
        raise click.UsageError("--remove-idle needs --age, or the topic never empties")
    return {} if age is None else {"age": age, "remove_idle": remove_idle}


@click.command(cls=DataCommand)
@type_option
@raw_option
@codec_option
@tagged_option
@age_option
@idle_option
@click.argument("topic", type=NAME)
@click.argument("message")
@click.pass_obj
def pub(
    options: Options,
    type_: Type | None,
    raw: bool,
    codec: Codec | None,
    age: float | None,
    remove_idle: bool,
    topic: str,
    message: str,
) -> int:
    """Publish MESSAGE and print the revision. A MESSAGE of "-" reads standard input.

    MESSAGE is a string. Text that is also JSON, such as 3 or an object, needs --type. So does a
    string if the topic's latest message has another type.
    """
    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.cli.common.encoding import check_write_codec

    typed, type_ = value_of(message), input_type(options, type_)
    retention = _retention(age, remove_idle)

    async def use(cluster: Cluster) -> int:
        target: Topic[Any] = cluster.topic(topic, codec="bytes", **retention)
        data, warning = typed, ""
        if not raw:
            await check_write_codec(cluster, topic, codec, options.timeout)
            values = await _values_of(cluster, target, options, codec)
            data, warning = values.encode(typed, type_)
            target = cluster.topic(topic, codec=values.stored_codec, **retention)
        revision = await target.publish(data, timeout=options.timeout)
        options.applied = "yes"
        if warning:
            options.notice(f"the message is {warning}")
        options.out.revision({"topic": topic, "revision": revision})
        return ExitCode.OK

    return with_cluster(options, use)


async def _values_of(
    cluster: Cluster, topic: Topic[bytes], options: Options, codec: str | None
) -> TypedValues:
    """Return a converter for a topic's messages, using the newest message as the sample."""
    import anyio

    from folkmoot.cli.common.encoding import typed_values
    from folkmoot.primitives.messaging.topic import Message

    samples = []
    with suppress(PermissionDenied):  # the client may only have permission to publish
        if newest := (await topic.describe(timeout=options.timeout)).newest:
            with anyio.move_on_after(options.timeout) as waiting:
                async with topic.subscribe(since=newest - 1) as messages:
                    item = await anext(messages)
                    samples = [item.value] if isinstance(item, Message) else []
            if waiting.cancelled_caught:
                raise OperationTimeout(
                    f"topic {topic.name!r}: no response within {options.timeout:g} s"
                )
    return await typed_values(cluster, "topic", topic.name, samples, codec, options.timeout)


@click.command(cls=DataCommand)
@raw_option
@codec_option
@tagged_option
@click.option(
    "--since",
    type=Whole(min=0),
    metavar="REVISION",
    help="Replay retained messages after this revision; 0 replays all of them.",
)
@click.option("--count", type=Whole(min=1), metavar="N", help="Exit after this many messages.")
@age_option
@idle_option
@click.argument("topic", type=NAME)
@click.pass_obj
def sub(
    options: Options,
    raw: bool,
    codec: Codec | None,
    since: int | None,
    count: int | None,
    age: float | None,
    remove_idle: bool,
    topic: str,
) -> int:
    """Print a topic's messages until Ctrl-C, in order and exactly once.

    Piped columns: revision, message. If missed messages are no longer retained: revision,
    "resync".
    """
    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.cli.common.encoding import typed_values
    from folkmoot.cli.common.slow_reader import make_room
    from folkmoot.primitives.messaging.topic import Message

    retention = _retention(age, remove_idle)

    async def use(cluster: Cluster) -> int:
        printed, explicit = 0, "bytes" if raw else codec
        found = cluster.topic(topic, codec="bytes", **retention)
        values = await _values_of(cluster, found, options, explicit)
        if not values.known:
            await tell_if_absent(cluster, options, "topic", topic)
        async with found.subscribe(since=since) as messages:
            async for message in messages:
                # Choose the codec again, because the topic's first message records it.
                if not values.known and isinstance(message, Message):
                    seen = [message.value]
                    values = await typed_values(cluster, "topic", topic, seen, explicit, None)
                printed += tell_message(options, message, reader(options, values))
                if printed == count:
                    break
                await make_room(options.out.file)
        return ExitCode.OK

    return with_cluster(options, use, is_stream=True)


def tell_message(
    options: Options, message: TopicItem[bytes], read: Callable[[bytes], object]
) -> bool:
    """Print a message or a resync marker. Return True for a message."""
    from folkmoot.primitives.messaging.topic import Message

    out, revision = options.out, message.revision
    if not isinstance(message, Message):
        out.event({"revision": revision, "event": "resync"}, (revision, "resync"))
        return False
    value = read(message.value)
    if out.is_terminal:
        out.value(value)
    else:
        out.event({"revision": revision, "event": "message", "value": value}, (revision, value))
    return True
