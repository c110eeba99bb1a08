"""Shell commands from the manual. A lookup fails if the manual no longer has the command."""

import re

from tests import ROOT


class Script(str):
    def where(self, placeholder, value):
        """Fill in what a reader would change."""
        assert placeholder in self, f"no {placeholder!r} in {self!r}"
        return Script(self.replace(placeholder, str(value)))


class Page:
    def __init__(self, name, language="sh"):
        self._name = name
        text = (ROOT / "docs" / name).read_text(encoding="utf-8")
        blocks = re.findall(rf"(?ms)^```{language}\n(.*?)\n```", text)
        self._blocks = [one.replace("\\\n", "") for one in blocks]
        self._lines = "\n".join(self._blocks).splitlines() + re.findall(r"`([^`\n]+)`", text)

    def block(self, part):
        """Return the code block that contains `part`."""
        return self._only(self._blocks, part)

    def line(self, part):
        """Return the line of a block, or the inline code, that contains `part`."""
        return self._only([one.partition("  # ")[0].strip() for one in self._lines], part)

    def _only(self, scripts, part):
        found = {one for one in scripts if part in one}
        assert len(found) == 1, f"docs/{self._name} has {len(found)} commands with {part!r}"
        return Script(found.pop())


DEPLOY, KUBERNETES = Page("deploy.md"), Page("kubernetes.md")
