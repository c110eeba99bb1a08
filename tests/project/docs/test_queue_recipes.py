"""The manual's recipes for stopping an async worker and for emptying a queue."""

import subprocess
import sys

import pytest

import folkmoot
from tests.support.snippets import GUIDE_URL, Program, pages

JOB_THAT_GETS_TWO_SIGNALS = """
import contextlib
plain_open = folkmoot.open

@contextlib.asynccontextmanager
async def open_with_a_job(url):
    async with plain_open(url, config=folkmoot.ClientConfig(session_timeout_s=60)) as cluster:
        await cluster.queue("emails", str).put("ann")
        yield cluster
        print("worker closed")

async def send(job):
    for _ in range(2):
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(0.1)
    print("job finished")

folkmoot.open = open_with_a_job
asyncio.run(main())
"""


def block(page, marker):
    blocks = [text for one in pages() if one.path.endswith(page) for _, text in one.blocks]
    return next(text for text in blocks if marker in text)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs add_signal_handler()")
def test_the_async_worker_finishes_its_job_after_a_second_sigterm():
    recipe = block("jobs.md", "async def main").replace(GUIDE_URL, '"memory://"')
    command = [sys.executable, "-c", recipe + JOB_THAT_GETS_TWO_SIGNALS]
    assert subprocess.check_output(command, text=True) == "job finished\nworker closed\n"


async def test_emptying_leaves_only_a_running_job_and_those_that_wait_for_its_key():
    [recipe] = Program("queue.md", 0, [(0, block("queue.md", "while jobs"))]).compile()
    async with folkmoot.open("memory://") as cluster:
        queue = cluster.queue("reminders")
        for key, delay in [("a", 0), ("a", 0), ("b", 600), ("b", 0), ("", 0), ("", 600)]:
            await queue.put("job", key=key, delay=delay)
        async with queue.take():
            await eval(recipe, {"reminders": queue})
            status = await queue.status()
    assert (status.running, status.ready, status.blocked, status.delayed) == (1, 1, 1, 0)
