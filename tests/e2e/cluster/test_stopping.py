"""The recipe of docs/shutdown.md: a program that gets SIGTERM releases its locks."""

from __future__ import annotations

import sys

import anyio

import folkmoot
from folkmoot.cli.local.processes import free_ports
from tests.support.core.lone_node import over_tcp
from tests.support.processes import run_python
from tests.support.snippets import pages


async def test_a_program_that_is_told_to_stop_releases_its_lock() -> None:
    (recipe,) = [page for page in pages() if "stop_on_sigterm" in page.blocks[0][1]]
    async with over_tcp() as server:
        url = server.url
        async with folkmoot.open(url) as cluster:
            lock = cluster.lock("nightly")
            async with lock.watch() as changes:
                program = [sys.executable, "-c", recipe.blocks[0][1]]
                await anyio.run_process(program, env={"FOLKMOOT_URL": url}, stderr=None)
                seen = [type(await anext(changes)) for _ in range(2)]
            assert seen == [folkmoot.Granted, folkmoot.Released], "and not Lost"
            assert (await lock.acquire_nowait()).held


def test_a_leader_that_takes_its_own_lock_before_it_resigns_finishes_its_step():
    program = """if True:
        import asyncio, signal, folkmoot

        async def main():
            stopping, busy = asyncio.Event(), asyncio.Lock()
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)

            async def lead(term):
                async with busy:
                    signal.raise_signal(signal.SIGTERM)
                    await asyncio.sleep(0.1)
                    print("finished")
                await asyncio.sleep(60)

            async with folkmoot.open("memory://") as cluster:
                async with cluster.election("reporter").campaign(on_elected=lead):
                    await stopping.wait()
                    await busy.acquire()

        asyncio.run(main())
    """
    done = run_python("-c", program, timeout=30)
    assert (done.returncode, done.stdout) == (0, "finished\n")


def test_a_signal_inside_a_background_task_ends_a_starting_server_cleanly(tmp_path):
    program = """if True:
        import signal
        from folkmoot.cli import main
        from folkmoot.transport.resolver import Resolver

        async def interrupted(*_):
            signal.raise_signal(signal.SIGTERM)

        Resolver.run = interrupted
        main()
    """
    peer, client, absent = free_ports(3)
    options = ["--address", f"127.0.0.1:{peer},127.0.0.1:{client}", "--join", f"127.0.0.1:{absent}"]
    done = run_python("-c", program, "server", "--data-dir", tmp_path, *options, timeout=30)
    assert done.returncode == 143
    assert "Traceback" not in done.stderr
