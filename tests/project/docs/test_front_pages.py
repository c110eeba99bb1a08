"""The package's description, the source distribution and the index of examples."""

import re
import tomllib

from tests import ROOT

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
DESCRIPTION = ROOT / PYPROJECT["project"]["readme"]
RELATIVE_LINK = re.compile(r"\[([^]]+)\]\((?!https://)([^)]+)\)")


def test_package_description_has_no_relative_links():
    assert RELATIVE_LINK.findall(DESCRIPTION.read_text("utf-8")) == []


def test_package_description_has_the_program_and_limits_of_the_readme():
    readme = RELATIVE_LINK.sub(r"\1", (ROOT / "README.md").read_text("utf-8"))
    for part in (r"```python\n.*?```", r"## Limits\n\n.*?\n\n"):
        assert re.search(part, readme, re.S)[0] in DESCRIPTION.read_text("utf-8")


def test_image_build_receives_the_package_description():
    assert f"!{DESCRIPTION.name}" in (ROOT / ".dockerignore").read_text("utf-8").splitlines()


def test_source_distribution_includes_every_top_level_package():
    packages = {f"/{path.parent.name}" for path in ROOT.glob("*/__init__.py")}
    assert packages <= set(PYPROJECT["tool"]["hatch"]["build"]["targets"]["sdist"]["include"])


def test_index_of_examples_links_to_every_example():
    folder = ROOT / "examples"
    links = RELATIVE_LINK.findall((folder / "README.md").read_text("utf-8"))
    assert {folder / target for _, target in links} == {*folder.glob("*.py"), *folder.rglob("*.sh")}
