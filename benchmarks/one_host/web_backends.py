"""The Channels and `limits` back ends on `shared://`, beside those for Redis (Linux only).

One Redis syncs every write, as Folkmoot does, and another has its default persistence. Both listen
on loopback. The systems take turns. Needs `redis-server` and the `dev` extra.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import socket
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

import folkmoot.sync
from benchmarks.harness import redis_server, report
from benchmarks.harness.processes import HOST, Processes, free_ports
from benchmarks.harness.redis_server import DEFAULT, SYNCED
from benchmarks.harness.systems import wait_for
from benchmarks.one_host.calls import repeat

RECEIVERS, MEMBERS_EACH, CALLERS = 2, 10, 8
PEERS = SYNCED, DEFAULT


def new_layer(url):
    from channels_redis.core import RedisChannelLayer

    from folkmoot.integrations.channels import ChannelLayer

    if url.startswith("redis"):
        return RedisChannelLayer([{"address": url, "socket_timeout": None}], capacity=100_000)
    return ChannelLayer(url, capacity=100_000)


def receiver(url, pipe):
    """Report the delays of each member's messages at the end of every turn."""

    async def member(layer):
        channel = await layer.new_channel()
        await layer.group_add("room", channel)
        while True:
            pipe.send(delays.pop(channel, []))
            while sent := (await layer.receive(channel))["sent"]:
                delays.setdefault(channel, []).append(time.monotonic() - sent)

    async def members():
        await asyncio.gather(*map(member, [new_layer(url)] * MEMBERS_EACH))

    delays = {}
    asyncio.run(members())


class Room:
    """A group whose members are in other processes."""

    def __init__(self, url, stack):
        self.layer, self.pipes = new_layer(url), []
        self.runner = stack.enter_context(asyncio.Runner())
        for _ in range(RECEIVERS):
            ours, theirs = multiprocessing.Pipe()
            child = multiprocessing.get_context("spawn").Process(
                target=receiver, args=(url, theirs)
            )
            child.start()
            theirs.close()
            stack.callback(child.kill)
            self.pipes.append(ours)
        self.delays()

    def delays(self):
        return [one for pipe in self.pipes * MEMBERS_EACH for one in pipe.recv()]

    async def talk(self, seconds, senders, pause_s):
        async def sender():
            count = 0
            while time.monotonic() < end:
                await self.layer.group_send("room", {"sent": time.monotonic(), "text": "x" * 100})
                await asyncio.sleep(pause_s)
                count += 1
            return count

        end = time.monotonic() + seconds
        count = sum(await asyncio.gather(*(sender() for _ in range(senders))))
        await self.layer.group_send("room", {"sent": None})
        delays = self.delays()
        assert len(delays) == count * RECEIVERS * MEMBERS_EACH, "messages were lost"
        return count, delays

    def rate(self, senders, seconds):
        start = time.monotonic()
        count, _ = self.runner.run(self.talk(seconds, senders, 0))
        return count / (time.monotonic() - start)

    def latency_ms(self, seconds):
        return median(self.runner.run(self.talk(seconds, 1, 0.02))[1]) * 1000


def flask_app(url, strategy):
    from flask import Flask
    from flask_limiter import Limiter

    import folkmoot.integrations.limits  # noqa: F401

    app, uri = Flask(__name__), url.replace("shared:", "folkmoot+shared:")
    limits = ["1000000/hour"]
    Limiter(lambda: "all", app=app, default_limits=limits, storage_uri=uri, strategy=strategy)
    app.get("/")(lambda: "ok")
    return app


def request(port):
    with socket.create_connection((HOST, port)) as link, link.makefile("rb") as response:
        link.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert response.read().endswith(b"\nok")
    return True


def start_site(processes, url, strategy):
    (port,) = free_ports(1)
    command = [sys.executable, "-m", "gunicorn", "--preload", "-w4", f"-b{HOST}:{port}"]
    processes.start(
        port, [*command, f"benchmarks.one_host.web_backends:flask_app({url!r}, {strategy!r})"]
    )
    wait_for(partial(request, port), "gunicorn")

    def turn(seconds):
        with ThreadPoolExecutor(CALLERS) as pool:
            turns = pool.map(partial(repeat, partial(request, port)), [seconds] * CALLERS)
            return sum(done / spent for done, spent in turns)

    return turn


def compare(options, name, turns):
    rounds = []
    for number in range(options.rounds + 1):
        step = 1 if number % 2 else -1
        rounds.append([turn(options.seconds) for turn in turns[::step]][::step])
    del rounds[0]  # the warm-up
    ours, *theirs = zip(*rounds, strict=True)
    peers = {report.NAMES[kind]: found for kind, found in zip(PEERS, theirs, strict=True)}
    print(report.peer_lines(name, ours, peers), flush=True)


def stop(processes):
    for child in processes.children.values():
        child.terminate()  # gunicorn's workers would outlive SIGKILL
        child.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.5, help="of each turn")
    row = partial(compare, parser.parse_args())
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        processes, urls = Processes(Path(folder)), [f"shared://{folder}/data"]
        stack.enter_context(folkmoot.sync.open(urls[0]))
        stack.callback(stop, processes)
        for kind, port in zip(PEERS, free_ports(len(PEERS)), strict=True):
            listen = ["--bind", HOST, "--port", str(port)]
            processes.start(port, [*redis_server.prepare(folder, kind), *listen])
            urls.append(f"redis://{HOST}:{port}")
        print(report.PEERS_HEADER)
        for strategy in ("fixed-window", "sliding-window-counter"):
            row(f"Requests/s, {strategy}", [start_site(processes, url, strategy) for url in urls])
        rooms = [Room(url, stack) for url in urls]
        stack.callback(rooms[0].layer._bridge.blocking.close)
        for count in (1, CALLERS):
            row(f"Group sends/s, {count} at a time", [partial(one.rate, count) for one in rooms])
        row("Group latency, ms", [room.latency_ms for room in rooms])


if __name__ == "__main__":
    main()
