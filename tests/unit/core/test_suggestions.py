"""Suggested commands are safe to paste, and other clients' names stay text."""

import re
import shlex

import pytest

from folkmoot.core.diagnostics.printable import shell_word
from folkmoot.core.diagnostics.server_texts import reword, with_safe_rule
from folkmoot.core.errors import Deadlock
from folkmoot.core.state.access.authorizer import denied

LITERAL = ["users/ann", "o'hara $(id)", 'say "$HOME"', "a b; c", "größe", "{0}"]
UNSAFE = ["corp\\ann", "a\nb", "\x1b[2J", "--url=other", "a`id`"]


def suggestion(name, action, resource):
    error = denied("client/app", action, name)
    reword(error, "map", resource)
    assert str(error).startswith(f"client/app lacks the right {action!r} on ")
    assert str(error).isprintable()
    found = re.search(r"`folkmoot access allow (.*)`$", str(error))
    return found and found[1]


@pytest.mark.parametrize("action", ["read", "create", "admin"])
@pytest.mark.parametrize("name", LITERAL)
def test_a_suggested_rule_names_the_denied_resource(name, action):
    words = suggestion(name, action, name)
    assert shlex.split(words) == ["client/app", name, action]
    assert words.split()[1].startswith("'"), "a shell expands the text between double quotes"


@pytest.mark.parametrize("action", ["read", "admin"])
@pytest.mark.parametrize("name", [*UNSAFE, "'\"", "*", "a/*", "a/", "x" * 600])
def test_no_rule_is_suggested_that_would_mean_another_name(name, action):
    assert suggestion(name, action, name) is None


def test_the_rule_for_operating_the_cluster_is_still_suggested():
    assert suggestion("", "admin", "") == "client/app '*' admin"


def test_a_rule_that_was_cut_off_is_completed():
    whole = str(denied("client/app", "read", "users/ann"))
    assert with_safe_rule(whole[:-12]) == whole


def test_a_name_becomes_one_word_or_a_placeholder():
    assert [shlex.split(shell_word(name)) for name in LITERAL] == [[name] for name in LITERAL]
    assert {shell_word(name) for name in UNSAFE} == {"NAME"}


def test_a_deadlock_escapes_client_names():
    error = Deadlock("this task would wait for ever: for 'a\\\\b', held by w\n\x1b[2J (session 2)")
    reword(error, "lock", "")
    assert "'a\\\\b', held by w\\n\\x1b[2J (session 2)" in str(error)
