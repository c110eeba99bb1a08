"""A signal handler's exception reaches the caller wherever it interrupts the work on a value."""

import itertools
import json
import threading
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

import folkmoot
from tests.support.sync.interruptions import elsewhere, strike


@dataclass
class Line:
    sku: str


@dataclass
class Order:
    lines: list[Line]


ORDER = Order([Line("a"), Line("b")])


class CustomCodec:
    """Records the threads that decode."""

    def __init__(self):
        self.threads = []

    def encode(self, value):
        return json.dumps(value).encode()

    def decode(self, data):
        self.threads.append(threading.get_ident())
        return json.loads(data)


@contextmanager
def transaction(cluster):
    orders = cluster.map("orders", Order)
    with cluster.transaction() as t:
        yield lambda: t.do(orders.set, "a", ORDER)


@contextmanager
def job(cluster, value=ORDER, **options):
    jobs = cluster.queue("jobs", **(options or {"type": Order}))
    jobs.put(value)
    with jobs.take(timeout=10) as task:
        yield lambda: task.value
        assert task.value == value
    assert jobs.status().dead == 0


@contextmanager
def view(cluster, read):
    orders = cluster.map("orders", Order)
    orders.set("a", ORDER)
    with orders.cached() as found:
        yield lambda: read(found)
        assert found["a"] == ORDER


CALLS = {
    "do": transaction,
    "job": job,
    "job with a custom codec": lambda cluster: job(cluster, [1], codec=CustomCodec()),
    "view": lambda cluster: view(cluster, lambda found: found["a"]),
    "items of a view": lambda cluster: view(cluster, lambda found: list(found.items())),
}


def swallowed_in(prepare):
    """Strike at each moment. Return the (function, caller) pairs whose exception was lost."""

    def attempt():
        outcomes[moment] = function()  # no call follows, so no later moment can strike

    outcomes, swallowed = {}, set()
    with prepare() as function:
        function()
    for moment in itertools.count():
        with prepare() as function:
            raised = strike(attempt, moment)
        if raised is None:
            break
        if moment in outcomes:
            swallowed.add(raised.args)
    assert moment > 5
    return swallowed


@pytest.mark.heavy
@pytest.mark.parametrize("call", CALLS)
def test_the_caller_gets_the_exception_wherever_a_signal_strikes(cluster, call):
    assert not swallowed_in(lambda: CALLS[call](cluster))


@pytest.mark.slow
def test_the_probes_of_a_model_with_aliases_swallow_no_exception(cluster):
    pydantic = pytest.importorskip("pydantic")

    class Item(pydantic.BaseModel):
        sku: str = pydantic.Field("", alias="SKU")

    class Basket(pydantic.BaseModel):
        item: Item | int
        gift: Item

        @pydantic.model_validator(mode="before")
        @classmethod
        def copy_fields(cls, data):
            return {**data}

    @contextmanager
    def stored_by_alias():
        cluster.queue("jobs").put({"item": {"SKU": "a"}, "gift": {}})
        with cluster.queue("jobs", Basket).take(timeout=10) as task:
            yield lambda: task.value
            assert task.value.item.sku == "a"

    found = swallowed_in(stored_by_alias)
    # pydantic's compiled code discards the errors of its own `isinstance` tests.
    assert {function for function, _ in found} <= {"ABCMeta.__instancecheck__"}


def test_a_custom_codec_is_repeated_only_in_the_main_thread(cluster):
    codec = CustomCodec()
    jobs = cluster.queue("jobs", codec=codec)

    def read():
        cluster.queue("jobs", codec="bytes").put(b"not JSON")
        codec.threads.clear()
        with jobs.take(timeout=10) as task:
            assert isinstance(task.value, folkmoot.Undecodable)
        return [one == threading.get_ident() for one in codec.threads]

    assert read() == [True, True]
    assert elsewhere(read) == [True]
