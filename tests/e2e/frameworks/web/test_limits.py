"""Both storages, through the strategies of `limits`."""

import asyncio
import inspect
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import flask
import flask_limiter.commands
import freezegun
import limits.aio.strategies
import pytest
from limits.storage import storage_from_string

import folkmoot.integrations.limits
from folkmoot.integrations._bridge import unix_time
from tests.support.polling import wait_until

FIVE = limits.parse("5 per year")  # so that a test hardly ever crosses a window's end


def done(result):
    return asyncio.run(result) if inspect.iscoroutine(result) else result


@pytest.fixture(params=["", "async+"])
def new(request):
    def make(strategy="fixed-window", uri="folkmoot+shared://./unused", **options):
        module = limits.aio.strategies if request.param else limits.strategies
        return module.STRATEGIES[strategy](storage_from_string(request.param + uri, **options))

    return make


@pytest.fixture(params=["fixed-window", "sliding-window-counter"])
def limiter(request, new, folkmoot_app_cluster):
    return new(request.param)


def test_concurrent_hits_admit_exactly_the_limit(limiter):
    with ThreadPoolExecutor(10) as pool:
        assert sum(pool.map(lambda _: done(limiter.hit(FIVE)), range(30))) == 5


def test_costs_and_clearing_with_any_key(limiter):
    keys = ["a", "x" * 10_000, "x" * 10_001, "\0\ud800"]
    for key in keys:
        assert done(limiter.hit(FIVE, key, cost=3))
        assert done(limiter.get_window_stats(FIVE, key)).remaining == 2
        assert not done(limiter.hit(FIVE, key, cost=3))
        done(limiter.clear(FIVE, key))
        assert done(limiter.hit(FIVE, key, cost=5))
    assert done(limiter.storage.reset()) == len(keys)
    assert done(limiter.test(FIVE, "a"))
    assert done(limiter.storage.check())


def test_deleting_the_resource_resets_the_counts(limiter, folkmoot_app_cluster):
    assert all(done(limiter.hit(FIVE)) for _ in range(5))
    assert folkmoot_app_cluster.delete("limits/counters")
    wait_until(lambda: done(limiter.storage.check()))
    assert sum(done(limiter.hit(FIVE)) for _ in range(6)) == 5


def test_the_previous_window_counts_in_proportion(new, folkmoot_app_cluster):
    limiter, limit = new("sliding-window-counter"), limits.parse("8/hour")
    with freezegun.freeze_time("2020-01-01 00:30") as clock:
        assert done(limiter.hit(limit, cost=8))
        clock.move_to("2020-01-01 01:15")
        assert [done(limiter.hit(limit)) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize("uri", ["folkmoot://127.0.0.1", "folkmoot+shared://./unused"])
def test_a_window_ends_when_it_says(new, folkmoot_app_cluster, uri):
    storage = new(uri=uri).storage
    done(storage.incr("short", 0.2))
    wait_until(lambda: done(storage.get("short")) == 0)
    start = unix_time()
    done(storage.incr("long", 100))
    counted = unix_time()
    time.sleep(0.3)
    asked = unix_time()
    reset = done(storage.get_expiry("long"))
    assert start - 0.1 <= reset - 100 <= counted + (unix_time() - asked) + 0.1


def test_a_silent_server_times_out(new):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        limiter = new(uri=f"folkmoot://{address}", timeout=0.1, wrap_exceptions=True)
        for call in (limiter.hit, limiter.hit, limiter.test, limiter.clear):
            with pytest.raises(limits.errors.StorageError, match=address):
                done(call(FIVE))
        assert not done(limiter.storage.check())
        limiter.storage._bridge.blocking.close()


def test_flask_shows_the_storage(folkmoot_app_cluster):
    app = flask.Flask(__name__)
    flask_limiter.Limiter(lambda: "ann", app=app, storage_uri="folkmoot+shared://./unused")
    result = app.test_cli_runner().invoke(flask_limiter.commands.cli, ["config"])
    assert (result.exception, "OK" in result.output) == (None, True)


def test_mistakes_are_refused(new):
    for uri in ("folkmoot:///srv/data", "folkmoot+shared://", "folkmoot+shared://shared://./data"):
        with pytest.raises(folkmoot.UsageError, match=r"write folkmoot\+shared://PATH"):
            new(uri=uri)
    with pytest.raises(folkmoot.ConfigError, match="key_prefix=None"):
        new(key_prefix=None)
    with pytest.raises(NotImplementedError, match="MovingWindow"):
        new("moving-window")
    with pytest.raises(TypeError, match="socket_timeout"):
        new(socket_timeout=1)
    with pytest.raises(folkmoot.ConfigError, match="timeout=None"):
        new(timeout=None)
    with pytest.raises(folkmoot.UsageError, match="FOLKMOOT_URL"):
        new(uri="folkmoot://")
