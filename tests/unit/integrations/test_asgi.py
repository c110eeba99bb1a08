"""`with_shutdown`: the lifespan protocol, and SIGTERM to a real uvicorn."""

import anyio
import pytest

from folkmoot import UsageError
from folkmoot.integrations.asgi import with_shutdown
from folkmoot.sync import shutdown
from tests.support.processes import run_python

NORMAL = "startup.complete close shutdown.complete"


def run_lifespan(steps, events):
    """Serve an application that takes these steps, and record what the server sees."""
    incoming = ["lifespan.startup", "lifespan.shutdown"]

    async def app(scope, receive, send):
        for step in steps.split():
            if step == "raise":
                raise ValueError(step)
            await (receive() if step == "receive" else send({"type": f"lifespan.{step}"}))

    async def receive():
        return {"type": incoming.pop(0)}

    async def send(message):
        events.append(message["type"].removeprefix("lifespan."))

    try:
        anyio.run(with_shutdown(app), {"type": "lifespan"}, receive, send)
    except ValueError:
        events.append("raise")


@pytest.mark.parametrize(
    ("steps", "expected", "is_logged"),
    [
        ("raise", NORMAL, False),
        ("", NORMAL, False),
        ("receive raise", NORMAL, True),
        ("receive startup.complete", NORMAL, False),
        ("receive startup.complete raise", NORMAL, True),
        ("receive startup.complete receive shutdown.complete", NORMAL, False),
        ("receive startup.failed raise", "close startup.failed raise", False),
        ("receive startup.complete receive raise", "startup.complete close shutdown.failed", True),
    ],
)
def test_clusters_close_before_the_last_message(monkeypatch, caplog, steps, expected, is_logged):
    events = []
    monkeypatch.setattr(shutdown, "close_clusters", lambda: events.append("close"))
    run_lifespan(steps, events)
    assert events == expected.split()
    assert ("lifespan has failed" in caplog.text) == is_logged


def test_a_test_s_cluster_stays_open(folkmoot_app_cluster):
    run_lifespan("raise", [])
    assert folkmoot_app_cluster.counter("c").add() == 1


def test_an_import_string_is_refused():
    with pytest.raises(UsageError, match="application object"):
        with_shutdown("site.asgi:application")


SITE = """
import os, signal, sys, threading, time, uvicorn, folkmoot.sync
from folkmoot.integrations.asgi import with_shutdown

folkmoot.sync.uvicorn_check._POLL_S = 0.05
other, cluster = folkmoot.sync.open("memory://").start(), folkmoot.sync.open("memory://")

def work(job):
    while not (server.started and campaign.is_leader):
        time.sleep(0.01)
    time.sleep(0.3)
    os.kill(os.getpid(), signal.SIGTERM)
    while not worker.is_closed:
        time.sleep(0.01)
    print("finished", other.counter("c").add())

def start():
    cluster.queue("q").put(1), campaign.start(), worker.start()

async def app(scope, receive, send):
    if IN_LIFESPAN:
        (thread := threading.Thread(target=start)).start(), thread.join()

worker = cluster.queue("q").worker(work)
campaign = cluster.election("e").campaign(
    on_elected=lambda term: (term.lost.wait(), print("resigned", other.counter("c").add())),
    on_lost=lambda term: (time.sleep(0.1), print("lost")),
)
server = uvicorn.Server(uvicorn.Config(ARGUMENTS, port=0, ws="none"))
IN_LIFESPAN or start()
server.run()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "in_lifespan", "output", "warnings"),
    [
        ("with_shutdown(app)", False, "finished 1\nresigned 2\nlost\n", 0),
        ("app", False, "", 1),
        ("with_shutdown(app), lifespan='off'", False, "", 1),
        ("app", True, "", 0),
    ],
    ids=["wrapped", "missing", "no lifespan", "own lifespan"],
)
def test_sigterm_to_uvicorn(arguments, in_lifespan, output, warnings):
    text = f"IN_LIFESPAN = {in_lifespan}{SITE.replace('ARGUMENTS', arguments)}"
    result = run_python("-uc", text, timeout=40)
    assert result.stdout == output, result.stderr
    assert "Finished server process" in result.stderr
    assert result.stderr.count("with_shutdown()") == warnings
    assert "Traceback" not in result.stderr
