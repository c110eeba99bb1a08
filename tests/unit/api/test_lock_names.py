"""`@cluster.exclusive` with a lock for each key."""

import sys
from types import SimpleNamespace

import pytest

import folkmoot
import folkmoot.sync

ORDER = SimpleNamespace(id=7)
CASES = [
    ("bill", "{order.id}", "bill/7"),
    ("bill", "{region}-{order.id:03}", "bill/eu-007"),
    ("bill", lambda order, region="eu": order.id, "bill/7"),
]


@pytest.fixture(scope="module")
def cluster():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster


@pytest.mark.parametrize(("name", "key", "expected"), CASES)
def test_the_lock_of_a_call_in_a_thread(cluster, name, key, expected):
    @cluster.exclusive(name, key=key)
    def bill(order, region="eu"):
        return cluster.lock(expected).describe().holder is not None

    assert bill(ORDER)
    assert bill(order=ORDER)


@pytest.mark.heavy
@pytest.mark.parametrize(("name", "key", "expected"), CASES)
async def test_the_lock_of_a_call_in_a_task(name, key, expected):
    async with folkmoot.open("memory://") as cluster:

        @cluster.exclusive(name, key=key)
        async def bill(order, region="eu"):
            return (await cluster.lock(expected).describe()).holder is not None

        assert await bill(ORDER)


def test_only_calls_with_equal_keys_exclude_each_other(cluster):
    @cluster.exclusive("user", key="{user}", skip=True)
    def visit(user):
        return user

    with cluster.lock("user/1"):
        assert (visit(1), visit(2)) == (None, 2)


@pytest.mark.parametrize("key", ["{usr}", "user", "{}", "{user", 7])
def test_a_wrong_key_is_refused_when_decorating(cluster, key):
    with pytest.raises(folkmoot.UsageError, match=r"exclusive\(key="):
        cluster.exclusive("user", key=key)(lambda user: None)


@pytest.mark.parametrize("key", ["{user}", "{user!r}", lambda user: user])
@pytest.mark.parametrize("value", [object(), (1, object()), {"a", "b"}])
def test_a_key_that_differs_between_processes_is_refused(cluster, key, value):
    visit = cluster.exclusive("user", key=key)(lambda user: None)
    with pytest.raises(folkmoot.UsageError, match="can differ between equal values"):
        visit(value)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated at once")
@pytest.mark.parametrize(("name", "key"), [("bill", "{order.id}"), ("bill", None)])
def test_an_annotation_may_name_a_class_that_is_not_defined_yet(cluster, name, key):
    @cluster.exclusive(name, key=key)
    def bill(order: Undefined):  # noqa: F821
        return order.id

    assert bill(ORDER) == 7
    cluster.map("orders").on_change(bill).close()
