"""Folkmoot's threads leave signals to the application, whose own code keeps its signal mask."""

import subprocess
import sys
from textwrap import dedent

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads signal masks from /proc")

PRELUDE = """
import logging, os, re, signal, subprocess, sys, threading, time
from pathlib import Path
import folkmoot.sync
from folkmoot.runtime import native

signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGUSR2])
cluster = folkmoot.sync.open(sys.argv[1])
queue, topic, lock = cluster.queue("q"), cluster.topic("t"), cluster.lock("l")
done = threading.Event()

def blocked(status):
    mask = int(re.search(r"SigBlk:\\s*(\\w+)", status)[1], 16)
    return {one.name for one in signal.Signals if mask >> (one - 1) & 1}

def until_all_threads_block():
    names = {"SIGTERM", "SIGINT", "SIGHUP", "SIGUSR1", "SIGUSR2"}
    def is_open(task):
        try:
            return not names <= blocked((task / "status").read_text())
        except OSError:  # the thread has ended
            return False
    while [int(one.name) for one in Path("/proc/self/task").iterdir() if is_open(one)] != [
        os.getpid()
    ]:
        time.sleep(0.02)

def report(*_):
    if not done.is_set():
        print(*blocked(subprocess.check_output(["cat", "/proc/self/status"], text=True)))
        done.set()

logging.getLogger("folkmoot").addHandler(handler := logging.NullHandler())
"""
APPLICATION_CODE = {
    "job": "queue.worker(report).start(); until_all_threads_block(); queue.put(1)",
    "callback": "topic.on_message(report); until_all_threads_block(); topic.publish(1)",
    "campaign": "cluster.election('e').campaign(on_elected=report).start()",
    "on_lost": "lock.acquire().on_lost(report); lock.break_lock()",
    "log handler": "handler.handle = report; queue.worker(lambda job: 1 / 0).start(); queue.put(1)",
    "log handler in a server's thread": """
        handler.handle = report
        native.new_thread(lambda: logging.getLogger("folkmoot.server").error("a"), "a").start()
        """,
}
WAITS = {
    "call": "queue.get()",
    "lost": "lock.acquire().lost.wait()",
    "worker": "queue.worker(print).wait()",
    "worker with a timeout": "queue.worker(print).wait(timeout=600)",
}


def run(text, url="memory://"):
    command = [sys.executable, "-c", PRELUDE + text, url]
    return subprocess.check_output(command, text=True, timeout=20).strip()


@pytest.mark.parametrize("scheme", ["", "shared://"])
def test_only_the_main_thread_of_an_idle_program_can_take_a_signal(scheme, tmp_path):
    text = """
        lock.acquire(), topic.on_message(print), queue.worker(repr).start(), queue.put(1)
        until_all_threads_block()
        report()
        """
    assert run(dedent(text), f"{scheme}{tmp_path}/data") == "SIGUSR2"


@pytest.mark.parametrize("name", APPLICATION_CODE)
def test_application_code_and_its_children_get_the_mask_of_the_application(name):
    assert run(f"{dedent(APPLICATION_CODE[name])}\ndone.wait()") == "SIGUSR2"


@pytest.mark.parametrize("name", WAITS)
def test_a_wait_in_the_main_thread_notices_a_signal_that_another_thread_took(name):
    text = f"""
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("handled")))
        queue.size()
        threading.Timer(0.7, signal.raise_signal, [signal.SIGTERM]).start()
        {WAITS[name]}
        """
    assert run(dedent(text)) == "handled"
