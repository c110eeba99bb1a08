"""The package's source files, for static checks."""

from tests import ROOT


def sources() -> dict[str, str]:
    found = {}
    for path in sorted((ROOT / "folkmoot").rglob("*.py")):
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
        found[module.removesuffix(".__init__")] = path.read_text(encoding="utf-8")
    return found


SOURCES = sources()
