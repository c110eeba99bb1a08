"""An undo reaches the resource that its request reached, in every order of events."""

from collections import deque
from itertools import permutations

import pytest

from folkmoot.client.session.pipeline import Command, Pipeline
from folkmoot.client.session.requests import Ending, Request, RequestTable
from folkmoot.client.session.resources import Target
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import ResourceDeleted
from folkmoot.core.protocol.codec import unpack
from tests.support.core.session_parts import Withdraw


class Ask(Request):
    def __init__(self, world, key):
        self.world, self.resource, self.key = world, world, key
        self.call = world.send(Command(world.target, "ask", (key,)))
        world.table.add(self)

    def undo(self):
        self.world.send(Withdraw(self.world.target, "withdraw", (self.key,)))


class World:
    """A real pipeline and request table, and a model of one resource on the server."""

    def __init__(self):
        self.pipeline = Pipeline(1 << 20, 1 << 16, LimitsConfig())
        self.table, self.target = RequestTable(self.pipeline), Target("r", "lock", 1, {})
        self.sent, self.replies, self.claims = deque(), deque(), set()
        self.index = self.id = 0
        self.asks = [Ask(self, 1)]
        self.apply()

    def send(self, command):
        self.pipeline.issue(command)
        self.pipeline.take_frames(7, 0, 0.0)
        self.sent.append(command)
        return command

    def request(self):
        self.asks.append(Ask(self, 2))

    def cancel(self):
        self.table.cancel(self.asks[-1])

    def delete(self):
        self.index += 1
        self.id, self.claims = 0, set()
        self.replies.append((self.table.resource_ended, self, Ending("deleted", self.index)))

    def create(self):
        self.index += 1
        self.id = self.id or self.index

    def apply(self):
        while self.sent:
            command = self.sent.popleft()
            reference, name, (key,) = unpack(command.body)
            value = errors = None
            self.index += 1
            if isinstance(reference, list):
                self.create()
                reference, value = self.id, [self.id, None, None]
            if reference == self.id:
                (self.claims.add if name == "ask" else self.claims.discard)(key)
            else:
                errors = [[0, ResourceDeleted.code, "gone", None]]
            self.replies.append(
                (self.pipeline.answer, command.sequence, self.index, [value], errors, [])
            )

    def receive(self):
        if self.replies:
            function, *args = self.replies.popleft()
            function(*args)


@pytest.mark.slow
def test_no_order_of_request_delete_create_and_cancel_leaves_a_claim():
    steps = ["request", "delete", "create", "cancel", "apply", "receive", "receive"]
    for order in sorted(set(permutations(steps))):
        world = World()
        for step in order:
            getattr(world, step)()
        while world.sent or world.replies:
            world.apply()
            world.receive()
        assert world.claims <= {one.key for one in world.table.all()}, order
