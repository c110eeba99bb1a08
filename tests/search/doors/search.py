"""One server and one gateway in this process, on which each list of steps gets new resources."""

import itertools
from contextlib import ExitStack, contextmanager
from unittest import mock

import httpx
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot.cli.local.processes import plan
from folkmoot.core.replica.membership import lifecycle
from folkmoot.gateway.server import serve
from folkmoot.gateway.settings import Settings
from tests.search.doors.model import WAYS, Model, Step
from tests.search.doors.ways_in import NotOffered, Target

PATIENT = folkmoot.ClientConfig(session_timeout_s=120, operation_timeout_s=60)
LAST_STEP = Step("blocking", True, "map", "items", ("", 100))


class Doors:
    def __init__(self, cluster, ways):
        self._cluster, self._ways, self._numbers = cluster, ways, itertools.count()

    def run(self, setup, steps, counts):
        cluster, number, model = self._cluster, next(self._numbers), Model(setup.bounds)

        def name(kind):
            return f"{setup.affix}{kind}{number}{setup.affix}"

        def proxy(kind):
            return getattr(cluster, kind)(name(kind), codec=setup.codec)

        cluster.counter(name("counter")).configure(bounds=setup.bounds)
        proxy("queue").configure(size=1000)
        if setup.codec != "bytes":
            cluster.set_codec(name("queue"), setup.codec)
        # The readers record the codec, and keep their resources from being removed as idle.
        with proxy("map").cached() as view, proxy("value").cached(), proxy("topic").subscribe():
            for way, names_codec, kind, operation, args in (*steps, LAST_STEP):
                target = Target(kind, name(kind), setup.codec if names_codec else None)
                try:
                    model.check(self._ways[way], target, operation, args)
                    counts[way] += 1
                except NotOffered:
                    counts[f"{way}, skipped"] += 1
                except AssertionError as error:
                    raise AssertionError(f"{way} {operation}: {error}") from error
            view.wait_for()
            model.items(lambda *_: sorted(view.items()), "", None)


@contextmanager
def open_doors():
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(lifecycle, "ALONE_S", 0))  # no earlier cluster
        portal = stack.enter_context(start_blocking_portal())

        def enter(manager):
            return stack.enter_context(portal.wrap_async_context_manager(manager))

        node = enter(folkmoot.Node(folkmoot.NodeConfig(members=tuple(plan(1, 0)))))
        url = f"folkmoot://{node.client_address}"
        patient = {"max_ttl_s": 30, "client": PATIENT, "timeout_s": 60}
        gateway = enter(serve(Settings(url=url, listen="127.0.0.1:0", **patient)))
        http = httpx.Client(base_url=f"{gateway.address}/v1", trust_env=False, timeout=60)
        stack.enter_context(http)
        cluster = stack.enter_context(folkmoot.sync.open(url, config=PATIENT))
        arguments = {
            "async": (enter(folkmoot.open(url, config=PATIENT)), portal.call),
            "blocking": (cluster, lambda function: function()),
            **dict.fromkeys(("command", "script"), (url,)),
            **dict.fromkeys(("routes", "transactions"), (http,)),
        }
        yield Doors(cluster, {name: way(*arguments[name]) for name, way in WAYS.items()})
