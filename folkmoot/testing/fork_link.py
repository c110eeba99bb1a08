"""Lets a forked child ask its parent a question.

Children inherit one end of a socket pair, which no other program can reach. For each question, a
child passes a new socket over it, so that siblings do not read each other's answers. Each question
and answer is one line of JSON.
"""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable
from contextlib import suppress

from folkmoot.core.errors import UsageError
from folkmoot.system.processes import at_fork
from folkmoot.system.unix_sockets import receive_descriptors, send_descriptor


class ForkLink:
    """Answers the children of this process, and of each descendant, with a function."""

    def __init__(self, answer: Callable[..., str]) -> None:
        self._answer = answer
        self._parent: socket.socket | None = None
        self._pair: tuple[socket.socket, socket.socket] | None = None
        """The end that this process reads, and the children's end."""
        self._thread: threading.Thread | None = None
        at_fork(before=self._open, after_in_parent=self._listen, after_in_child=self._inherit)

    def ask(self, *arguments: object) -> str | None:
        """Return the result of the function in the parent, or None if there is no parent."""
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
            self._pair[0].settimeout(None)  # whatever default the application has set

    def _listen(self) -> None:
        if self._pair is not None and self._thread is None:
            self._thread = threading.Thread(
                target=self._serve, args=self._pair[:1], name="folkmoot.testing forks", daemon=True
            )
            self._thread.start()

    def _inherit(self) -> None:
        if self._pair is not None:
            self._pair[0].close()
            if self._parent is not None:
                self._parent.close()
            self._parent, self._pair, self._thread = self._pair[1], None, None

    def _serve(self, questions: socket.socket) -> None:
        with suppress(OSError):  # a greenlet continues in the child, which closes this socket
            while descriptors := receive_descriptors(questions):
                with socket.socket(fileno=descriptors[0]) as child, suppress(OSError):
                    child.sendall(json.dumps(self._answer_to(child)).encode() + b"\n")

    def _answer_to(self, child: socket.socket) -> dict[str, str]:
        try:
            with child.makefile("rb") as reader:
                return {"result": self._answer(*json.loads(reader.readline()))}
        except Exception as error:  # noqa: BLE001 - raised in the child
            return {"error": repr(error)}
