"""A request channel from forked children to their parent process.

Children inherit one end of a socket pair, which no other program can reach. For each request, a
child passes a new socket over it, so that siblings do not read each other's responses. Each request
and response is one line of JSON.
"""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from folkmoot.core.errors import UsageError
from folkmoot.runtime import native
from folkmoot.runtime.system.processes import at_fork
from folkmoot.runtime.system.unix_sockets import receive_descriptors, send_descriptor


class ForkLink:
    """Lets a forked child call `answer` in its parent. Each child serves its own children too."""

    def __init__(self, answer: Callable[..., str]) -> None:
        self._answer = answer
        self._parent: socket.socket | None = None
        self._pair: tuple[socket.socket, socket.socket] | None = None
        """The socket pair: this process reads the first socket, and children use the second."""
        self._thread: threading.Thread | None = None
        at_fork(before=self._open, after_in_parent=self._listen, after_in_child=self._inherit)

    def ask(self, *arguments: object) -> str | None:
        """Call `answer(*arguments)` in the parent. Return None if there is no live parent."""
        if self._parent is None:
            return None
        ours, theirs = socket.socketpair()
        try:
            with ours, ours.makefile("rb") as reader:
                with theirs:
                    send_descriptor(self._parent, theirs.fileno())
                    ours.sendall(json.dumps(arguments).encode() + b"\n")
                answer: dict[str, str] = json.loads(reader.readline())
        except (OSError, json.JSONDecodeError):  # the parent has exited
            return None
        if "error" in answer:
            raise UsageError(f"the test's process cannot serve {arguments}: {answer['error']}")
        return answer["result"]

    def _open(self) -> None:
        if self._pair is None:
            self._pair = socket.socketpair()
            self._pair[0].settimeout(None)  # override the application's default socket timeout

    def _listen(self) -> None:
        if self._pair is not None and self._thread is None:
            self._thread = native.thread_or_greenlet(
                partial(self._serve, self._pair[0]), "folkmoot.testing forks"
            )
            self._thread.start()

    def _inherit(self) -> None:
        if self._pair is not None:
            self._pair[0].close()
            if self._parent is not None:
                self._parent.close()
            self._parent, self._pair, self._thread = self._pair[1], None, None

    def _serve(self, questions: socket.socket) -> None:
        # Under gevent, this thread is a greenlet and survives a fork. The child closes the socket,
        # and the resulting error ends the loop there.
        with suppress(OSError):
            while descriptors := receive_descriptors(questions):
                with socket.socket(fileno=descriptors[0]) as child, suppress(OSError):
                    child.sendall(json.dumps(self._answer_to(child)).encode() + b"\n")

    def _answer_to(self, child: socket.socket) -> dict[str, str]:
        try:
            with child.makefile("rb") as reader:
                return {"result": self._answer(*json.loads(reader.readline()))}
        except Exception as error:  # noqa: BLE001 - raised in the child
            return {"error": repr(error)}
