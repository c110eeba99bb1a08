"""The pages on the command line and the configuration say what is there."""

import re

from folkmoot.cli.app import COMMANDS
from folkmoot.cli.common.exits import ExitCode
from folkmoot.settings.config_sources import SETTINGS
from tests import ROOT
from website.tables import settings_page

DOCS = ROOT / "docs"


def test_every_setting_is_listed_with_default_and_meaning() -> None:
    listed = re.findall(r"^\| `(\S+)` \|.*\| \S.* \|$", settings_page(), re.M)
    assert sorted(listed) == sorted(setting.path for setting in SETTINGS.values())


def test_every_exit_code_is_listed() -> None:
    page = (DOCS / "command-line.md").read_text()
    rows = re.findall(r"^\| ([\d, ]+) \|", page, re.M)
    listed = {int(number) for row in rows for number in row.split(",")}
    assert listed == {*ExitCode} - {ExitCode.INTERRUPTED}, "130 is told as 128 + n"


def test_every_command_that_is_shown_exists() -> None:
    for page in ("command-line.md", "configuration.md", "backup.md", "troubleshooting.md"):
        text = (DOCS / page).read_text()
        for command in re.findall(r"^folkmoot (?:--config \S+ )?([a-z]+)", text, re.M):
            assert command in COMMANDS, f"{page}: {command}"
