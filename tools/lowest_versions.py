"""Print pip requirements that pin the runtime dependencies to their declared lower bounds.

`make test-lowest` installs these, and the dependency group `test`.
"""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

EVENT_LOOPS = ("trio", "uvloop")
"""Optional packages that the library itself runs on."""


def read_project() -> dict:
    return tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))[
        "project"
    ]


def constraints() -> list[str]:
    """Return NAME==VERSION for each dependency of the library and gateway, and each event loop."""
    project = read_project()
    required = [Requirement(line) for line in project["dependencies"]]
    required += map(Requirement, project["optional-dependencies"]["gateway"])
    extras = project["optional-dependencies"].values()
    optional = [Requirement(line) for extra in extras for line in extra]
    loops = [requirement for requirement in optional if requirement.name in EVENT_LOOPS]
    return [pin(requirement) for requirement in required + loops]


def pin(requirement: Requirement) -> str:
    for specifier in requirement.specifier:
        if specifier.operator == ">=":
            return f"{requirement.name}=={specifier.version}"
    raise ValueError(f"'{requirement}' has no lower bound: add >=VERSION in pyproject.toml")


if __name__ == "__main__":
    print("\n".join(constraints()))
