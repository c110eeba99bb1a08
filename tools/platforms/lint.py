"""`python -m tools.platforms.lint`: only `runtime/system` may depend on the operating system.

This finds branches and imports. `mypy --platform` finds calls that a system lacks.
"""

import ast
import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "folkmoot"
EXCEPTIONS = ("cli/jobs/", "sync/direct/")
"""Supervising a command needs POSIX, and the direct path needs epoll."""
BANNED = re.compile(
    r"(sys\.platform|os\.(name|uname|fsync|fdatasync)|folkmoot\.runtime\.system\._windows)$"
    r"|(_winapi|fcntl|msvcrt|nt|posix|psutil|resource|termios|winreg):"
    r"|probe (os|select|signal|socket|time)$"
    r"|text /(proc|sys|dev/fd)(/|$)"
)


def uses(node: ast.AST) -> list[str]:
    match node:
        case ast.Import(names=names):
            return [text for one in names for text in (f"{one.name}:", one.name)]
        case ast.ImportFrom(module=module, names=names):
            return [f"{module}:", f"{module}", *(f"{module}.{one.name}" for one in names)]
        case ast.Attribute(value=ast.Name(id=module), attr=name):
            return [f"{module}.{name}"]
        case ast.Call(func=ast.Name(id="hasattr" | "getattr"), args=[ast.Name(id=module), *_]):
            return [f"probe {module}"]
        case ast.Constant(value=str(text)):
            return [f"text {text}"]
    return []


def findings(source: str) -> list[ast.AST]:
    return [node for node in ast.walk(ast.parse(source)) if any(map(BANNED.match, uses(node)))]


def main() -> bool:
    faults = excepted = 0
    for path in sorted(PACKAGE.rglob("*.py")):
        name = path.relative_to(PACKAGE).as_posix()
        found = [] if name.startswith("runtime/system/") else findings(path.read_text("utf-8"))
        if name.startswith(EXCEPTIONS):
            excepted += len(found)
            continue
        faults += len(found)
        for node in found:
            place = f"folkmoot/{name}:{node.lineno}"
            print(f"{place}: use folkmoot.runtime.system, not {ast.unparse(node)}")
    print(f"{faults} platform dependencies; {excepted} allowed in {' and '.join(EXCEPTIONS)}")
    return faults > 0


if __name__ == "__main__":
    sys.exit(main())
