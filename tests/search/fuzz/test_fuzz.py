"""A sample of conversations; `make search NAME=fuzz` holds as many as there is time for."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.raft import follower
from folkmoot.core.state.access.authorizer import Authorizer
from tests.search.fuzz.conversation import Conversation, Found
from tests.search.fuzz.impostors import Impostor
from tests.search.fuzz.intruders import Intrusion
from tests.search.fuzz.planted import PLANTED, planted
from tests.support.sampling import scaled

SEEDS, PARTS = scaled(12, 60), 4
SEARCH = 200
"""So many seeds are tried for a planted defect."""


@pytest.mark.parametrize("part", range(PARTS))
def test_nothing_that_clients_say_harms_a_server(part: int) -> None:
    for seed in range(part, SEEDS, PARTS):
        Conversation(seed).run()


@pytest.mark.parametrize("name", PLANTED)
def test_a_defect_that_let_clients_stop_servers_is_found(name: str) -> None:
    with planted(name):
        for seed in range(SEARCH):
            try:
                Conversation(seed).run()
            except Found:
                return
    pytest.fail(f"{name}: not found in {SEARCH} conversations")


def test_nothing_that_members_say_stops_a_server() -> None:
    for seed in range(scaled(4, 12)):
        Impostor(seed).run()


@pytest.mark.parametrize(
    ("target", "name"), [(follower, "_check_groups"), (follower.Follower, "_check_commit_index")]
)
def test_an_append_that_is_not_checked_is_found(target: Any, name: str) -> None:
    with mock.patch.object(target, name, return_value=None):
        for seed in range(SEARCH):
            try:
                Impostor(seed).run()
            except (AssertionError, StorageCorrupt):
                return
    pytest.fail(f"{name}: not found by {SEARCH} impostors")


def test_nothing_is_read_or_changed_that_is_not_allowed() -> None:
    for seed in range(scaled(5, 20)):
        Intrusion(seed).run()


@pytest.mark.parametrize("name", ["_check_id", "_check_name", "_check_directory"])
def test_a_check_of_rights_that_is_left_out_is_found(name: str) -> None:
    with mock.patch.object(Authorizer, name, return_value=None):
        for seed in range(SEARCH):
            try:
                Intrusion(seed).run()
            except Found:
                return
    pytest.fail(f"{name}: not found by {SEARCH} intrusions")
