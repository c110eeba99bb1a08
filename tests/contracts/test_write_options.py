"""Each option of a write reaches its CLI command, its HTTP route and HTTP transactions."""

import inspect
from typing import get_args

import click
import pytest

import folkmoot
from folkmoot.cli.app import program
from folkmoot.gateway.routes import counters, limiters, maps, queues, topics, transactions

MODELS = {
    get_args(one.model_fields["op"].annotation)[0]: one for one in get_args(transactions.Write)
}
COMMAND_AND_ROUTE = {
    "map.set": ("set", maps.set_key),
    "map.delete": ("del", maps.delete_key),
    "map.delete_many": ("del", None),
    "map.check": (None, None),
    "value.set": ("value", maps.set_value),
    "value.delete": ("value", maps.delete_value),
    "counter.add": ("counter", counters.add_to_counter),
    "counter.set": ("counter", counters.set_counter),
    "topic.publish": ("pub", topics.publish),
    "queue.put": ("queue put", queues.put_item),
    "rate_limiter.acquire": ("limiter", limiters.acquire_rate),
}
# Neither a command nor a request has a session that could own a key after it ends.
_OF_SET = {
    "command": {"owned", "lease"},
    "route": {"owned", "expires_at"},
    "transaction": {"owned", "expires_at"},
}
OMITTED = {"map.set": _OF_SET, "value.set": _OF_SET}


def command_options(line):
    command = program
    for word in line.split():
        command = command.get_command(click.Context(command), word)
    return {
        flag.removeprefix("--").replace("-", "_") for one in command.params for flag in one.opts
    }


def route_options(route):
    return {name.replace("if_match", "if_version") for name in inspect.signature(route).parameters}


@pytest.mark.parametrize("operation", MODELS)
def test_each_option_is_offered_or_listed_as_omitted(operation):
    kind, method = operation.split(".")
    method = "acquire_nowait" if kind == "rate_limiter" else method
    parameters = inspect.signature(
        getattr(getattr(folkmoot, kind.title().replace("_", "")), method)
    ).parameters
    options = {name for name, one in parameters.items() if one.kind is one.KEYWORD_ONLY}
    command, route = COMMAND_AND_ROUTE[operation]
    offered = {"transaction": set(MODELS[operation].model_fields)}
    if command:
        offered["command"] = command_options(command)
    if route:
        offered["route"] = route_options(route)
    missing = {place: options - names for place, names in offered.items() if options - names}
    assert missing == OMITTED.get(operation, {}), "add the option there, or update OMITTED"
