"""A blocking reader takes a burst in few calls. See also `search/programs/blocking_readers.py`."""

import contextlib
import itertools
import queue
import weakref
from unittest import mock

import attrs
import pytest

from folkmoot.primitives.values.encoding import pack_value, unpack_value
from folkmoot.sync.runtime.call import Call
from tests.search.programs.blocking import at_point

COUNT = 40


def open_burst(cluster, kind, values=range(COUNT), **options):
    """Return a reader, and a function that sends it the values."""
    resource = getattr(cluster, kind)("burst", **options)
    if kind == "map":
        return resource.watch(), lambda: resource.set_many(
            {f"{n:02}": v for n, v in enumerate(values)}
        )
    return resource.subscribe(), lambda: [*map(resource.publish, values)]


def counting_calls():
    return mock.patch.object(Call, "start", autospec=True, side_effect=Call.start)


@pytest.mark.parametrize("kind", ["map", "topic"])
@pytest.mark.parametrize("options", [{}, {"type": int, "codec": "json"}], ids=["plain", "json"])
def test_an_iterator_takes_a_burst_in_few_calls(cluster, kind, options):
    reader, send = open_burst(cluster, kind, **options)
    with reader, cluster.lock("held"):
        send()
        with counting_calls() as start:
            assert [next(reader).value for _ in range(COUNT)] == list(range(COUNT))
    assert start.call_count < 10


def test_a_callback_takes_a_burst_in_few_calls(cluster):
    (watch, send), seen = open_burst(cluster, "map"), queue.SimpleQueue()
    with watch.on_change(seen.put), counting_calls() as start:
        send()
        assert [seen.get(timeout=20).value for _ in range(COUNT)] == list(range(COUNT))
    assert start.call_count < 10


@pytest.mark.parametrize("kind", ["map", "topic"])
@pytest.mark.parametrize("hook", ["codec", "class", "nested class"])
def test_the_applications_decoding_runs_only_when_an_item_is_read(cluster, kind, hook):
    decoded = []

    @attrs.define
    class Checked:
        number: int = attrs.field(validator=lambda *args: decoded.append(args))

    class Codec:
        encode = staticmethod(pack_value)

        def decode(self, data):
            decoded.append(data)
            return unpack_value(data)

    value, options = {
        "codec": (1, {"codec": Codec()}),
        "class": (Checked(1), {"type": Checked}),
        "nested class": ([Checked(1)], {"type": list[Checked]}),
    }[hook]
    reader, send = open_burst(cluster, kind, [value] * 5, **options)
    with reader:
        send()
        decoded.clear()
        assert next(reader).value == value
    assert len(decoded) == 1


def test_ctrl_c_at_any_point_loses_no_message_and_keeps_the_revision(cluster):
    def interrupt():
        raise KeyboardInterrupt

    def read():
        for message in messages:
            items.append(message)
            break

    topic, items = cluster.topic("topic"), []
    with topic.subscribe() as messages:
        for point in range(60):
            revisions = [messages.revision, *map(topic.publish, range(3))]
            items.clear()
            for count in range(3):
                with contextlib.suppress(KeyboardInterrupt):
                    at_point(point, interrupt, read)
                assert messages.revision == revisions[len(items)]
                if len(items) == count:
                    items.append(messages.get())
            assert [item.revision for item in items] == revisions[1:]
        assert f"read up to {revisions[-1]}," in repr(messages)


def test_async_code_can_read_the_same_watch(cluster):
    watch, send = open_burst(cluster, "map")
    with watch:
        send()
        reads = itertools.cycle([watch.get, watch.get, lambda: cluster.run(watch._async.__anext__)])
        assert [next(reads)().value for _ in range(COUNT)] == list(range(COUNT))


def test_a_closed_reader_keeps_no_item_alive(cluster):
    reader, send = open_burst(cluster, "topic")
    with reader:
        send()
        taken = [weakref.ref(next(reader)) for _ in range(3)]
    assert [one() for one in taken] == [None] * 3
