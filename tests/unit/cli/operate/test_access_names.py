"""A rule must not silently protect nothing because of how its name was typed."""

import click
import pytest

import folkmoot
from folkmoot.cli.operate import access


def parse(command, *arguments):
    return command.make_context("access", list(arguments)).params


@pytest.mark.parametrize("stray", ["{}\r", " {}", "\ufeff{}", "{}\u200b", "{}\xa0"])
def test_a_stray_character_is_rejected_but_its_rule_can_be_removed(stray):
    for arguments in [("billing", stray.format("wages")), (stray.format("billing"), "wages")]:
        with pytest.raises(click.BadParameter, match="invisible character"):
            access.deny.main(arguments, standalone_mode=False)
        assert parse(access.remove, *arguments)["what"] == arguments[1]


def test_names_with_inner_spaces_and_other_scripts_are_accepted():
    assert parse(access.deny, "billing", "Löhne 2026/給与")["what"] == "Löhne 2026/給与"


@pytest.mark.parametrize(
    ("pattern", "advice"),
    [("wages/*", "use 'wages'"), ("wages:*", "only at '/'"), ("wag*", "only at '/'")],
)
def test_a_prefix_is_suggested_only_if_it_covers_the_pattern(pattern, advice):
    with pytest.raises(click.BadParameter, match=advice):
        parse(access.deny, "billing", pattern)


async def test_a_name_that_covers_no_resource_is_detected():
    async with folkmoot.open("memory://") as cluster:
        for name in "wages:2026", "hr/files":
            await cluster.map(name).set("k", 1)
        directory = access._Directory(cluster, 10)
        names = ["wages:", "wages:2026", "hr", "hr,", "h"]
        assert [one for one in names if await directory.has_resources(one)] == ["wages:2026", "hr"]
