"""`python killed.py N ARGUMENTS` runs `folkmoot ARGUMENTS` until its Nth change to a directory."""

import os
import runpy
import signal
import sys

CHANGES = "os.rename", "os.remove", "os.mkdir", "os.link", "os.rmdir", "os.truncate"


def kill_before(count):
    def hook(event, arguments):
        nonlocal count
        is_change = event in CHANGES or (event == "open" and arguments[2] & os.O_CREAT)
        if is_change and "__pycache__" not in str(arguments[0]):
            count -= 1
            if count == 0:
                os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(hook)


if __name__ == "__main__":
    kill_before(int(sys.argv.pop(1)))
    runpy.run_module("folkmoot", run_name="__main__", alter_sys=True)
