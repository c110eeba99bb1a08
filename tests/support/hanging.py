"""A machine that hangs in many ways. Servers import it as `tests.support.hanging:Hanging`."""

import hashlib
import itertools
import os
import re
import signal
import threading
import time
from contextlib import suppress
from pathlib import Path

from folkmoot import CommandError, Machine, command, query


def loop(context):
    while True:
        pass


def sleep(context):
    time.sleep(1000)


def wait(context):
    threading.Event().wait()


def regex(context):
    re.fullmatch(r"(a+)+", "a" * 80 + "!")


def calls_folkmoot(context):
    while True:
        context.set_deadline("later", context.time + 10**6)


def swallows_exceptions(context):
    while True:
        with suppress(Exception):
            sleep(context)


def swallows_everything(context):
    while True:
        with suppress(BaseException):
            sleep(context)


def swallows_twice(context):
    while True:
        with suppress(BaseException):
            swallows_everything(context)


def returns_anyway(context):
    with suppress(BaseException):
        loop(context)


def rejects_instead(context):
    try:
        loop(context)
    except BaseException:  # noqa: BLE001
        raise CommandError("invalid input") from None


INTERRUPTIBLE = [
    *("loop", "sleep", "wait", "regex", "calls_folkmoot", "returns_anyway", "rejects_instead"),
    *("swallows_exceptions", "swallows_everything", "swallows_twice"),
]


def native(context):
    hashlib.pbkdf2_hmac("sha512", b"", b"", 2**31 - 1)


def native_with_gil(context):
    sum(itertools.repeat(0))


def slow(context):
    time.sleep(1.5)


def pauses(context):
    time.sleep(0.7)
    os.kill(os.getpid(), signal.SIGSTOP)
    time.sleep(0.7)


def misbehave(place, context=None):
    """Call the function named in the file `place` or `place-PID`, in the folder $HANGS."""
    if folder := os.environ.get("HANGS"):
        for path in Path(folder, place), Path(folder, f"{place}-{os.getpid()}"):
            if path.exists():
                globals()[path.read_text()](context)


class Hanging(Machine):
    type_name = "test.hanging"

    def __init__(self, config):
        misbehave("constructor")
        self.total = 0

    @command
    def add(self, context, count: int) -> int:
        misbehave(f"add{count}", context)
        self.total += count
        return self.total

    @command
    def remind(self, context) -> None:
        context.set_deadline("reminder", context.time)

    @query
    def get(self, context) -> int:
        misbehave("get")
        return self.total

    def on_deadline(self, context, key):
        misbehave("on_deadline")

    def session_ended(self, context, session):
        misbehave("session_ended")

    def snapshot(self):
        misbehave("snapshot")
        return self.total

    def restore(self, data):
        misbehave("restore")
        self.total = data


def set_hang(place, how):
    """Make `Hanging` call this module's function named `how` at `place`, such as "restore".

    If `how` is None, restore the normal behaviour there.
    """
    path = Path(os.environ["HANGS"], place)
    if how is None:
        path.unlink()
    else:
        path.with_suffix(".new").write_text(how)
        path.with_suffix(".new").replace(path)
