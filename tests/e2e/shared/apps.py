"""One read-modify-write under a lock, as a WSGI app, an ASGI app and a multiprocessing program."""

import multiprocessing
import os
import sys

import folkmoot.sync

cluster = folkmoot.sync.open()


def increment(client=cluster):
    with client.lock("l").hold(timeout=40):
        data = client.map("m")
        data.set("n", (data.get("n") or 0) + 1)


def wsgi():
    cluster.wait_ready()  # with --preload, in the master

    def app(environ, start_response):
        increment()
        start_response("200 OK", [])
        return [b"%d" % os.getpid()]

    return app


def hold():
    """Acquire a lock and keep it, and publish this worker's process ID."""
    cluster.lock("held").acquire()
    cluster.value("holder").set(os.getpid())


def holding_wsgi(environ, start_response):
    hold()
    start_response("200 OK", [])
    return []


async def asgi(scope, receive, send):
    async with folkmoot.open() as client, client.lock("l").hold(timeout=40):
        data = client.map("m")
        await data.set("n", (await data.get("n") or 0) + 1)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"%d" % os.getpid()})


def work(client, barrier):
    barrier.wait()
    increment(client)
    barrier.wait()


if __name__ == "__main__":
    context, count = multiprocessing.get_context(sys.argv[1]), int(sys.argv[2])
    arguments = cluster, context.Barrier(count, timeout=50)
    workers = [context.Process(target=work, args=arguments) for _ in range(count)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    sys.exit(any(worker.exitcode for worker in workers))
