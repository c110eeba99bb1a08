"""Validation of new access rules.

Pure: no I/O, no clock, no randomness.

A server validates a rule before it enters the log, whichever client sent it. The command line
validates it too. Rules are not validated here when the log is applied, so existing rules replay
unchanged.
"""

from __future__ import annotations

import re

from folkmoot.core.errors import BadCommand

# Matches invisible characters that isprintable() accepts: Unicode fillers and variation selectors.
# A selector is normal in an emoji, so it matches only at the start or after an ASCII character, and
# not in a keycap emoji.
_BLANK = re.compile(r"[\u034f\u115f\u1160\u2800\u3164\uffa0]|(?:^|[ -~])[\ufe00-\ufe0f](?!\u20e3)")


def check_rule(who: str, name: str, actions: object, allows: bool | None) -> None:
    """Raise BadCommand for arguments of `set_rules` that look like a denial but deny nothing.

    Only new deny rules are checked. A mistyped allow rule merely grants nothing, and an existing
    rule must stay removable however it is spelled.
    """
    if allows is not False:
        return
    for text in who, who.partition("/")[2], name:
        if text != text.strip() or not text.isprintable() or _BLANK.search(text):
            raise BadCommand(
                f"{text!a:.70} has an invisible character or surrounding space: remove it. Check "
                "files for Windows line endings or a byte order mark."
            )
    check_whole_name(name)
    if not actions:
        raise BadCommand(f"the deny rule for {name!r:.70} has no actions: list at least one.")


def check_whole_name(name: str) -> None:
    """Raise BadCommand if the name is written as a pattern, which rules would match literally."""
    if "*" not in name and not name.endswith("/"):
        return
    parent = name.rstrip("/*")
    hint = "rules match prefixes only at '/', so add a rule for each resource"
    if not parent:
        hint = "for all resources, use '*' on the command line and '' in a program"
    elif "*" not in parent and name.startswith(parent + "/"):
        hint = f"use {parent!r}, which covers every name below it"
    raise BadCommand(f"{name!r:.70} is not a whole name: {hint}.")
