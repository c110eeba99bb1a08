"""Rebuilds what a power cut could leave on disk, from strace's record of real system calls.

Only a file's sync makes its bytes durable, and only a directory's sync its names. Any subset of the
other changes can survive. This model shares no code with the storage that it tests.
"""

import os
import re
from pathlib import Path

_CALLS = "/^(openat|pwrite64|ftruncate|f(data)?sync|rmdir|(rename|link|unlink|mkdir)(at2?)?)$"
STRACE = ["strace", "-f", "--seccomp-bpf", "-qq", "-y", "-xx", "-s65536", "-esignal=none"]
STRACE += [f"-etrace={_CALLS}"]
SECTOR_BYTES = 512


class Inode:
    """A file's bytearray, or a directory's dict of inodes, with the changes since its last sync."""

    def __init__(self, empty):
        self.durable, self.cached, self.pending = empty(), empty(), []

    def change(self, line, change):
        _apply(self.cached, change)
        self.pending.append((line, change))

    def sync(self, began_at):
        while self.pending and self.pending[0][0] < began_at:
            _apply(self.durable, self.pending.pop(0)[1])

    def write_out(self, path, survives):
        """Create `path` with the durable contents, and each change for which `survives()`."""
        contents = self.durable.copy()
        for _, change in self.pending:
            if survives():
                _apply(contents, change)
        if isinstance(contents, bytearray):
            path.write_bytes(contents)
            return
        path.mkdir(0o700)
        for name, inode in contents.items():
            if inode is not None:
                inode.write_out(path / name, survives)


def _apply(contents, change):
    """Apply {name: inode or None} to a directory, or (offset, bytes or None to cut) to a file."""
    if isinstance(contents, dict):
        contents.update(change)
        return
    offset, data = change
    contents.extend(bytes(max(offset - len(contents), 0)))
    contents[offset : None if data is None else offset + len(data)] = data or b""


def _unhex(text):
    return bytes.fromhex(text.strip('".').replace("\\x", ""))


def _successful_calls(trace):
    """Yield the lines at which each call began and returned, its name, arguments and result."""
    unfinished = {}
    for line, record in enumerate(trace.read_text().splitlines()):
        began_at, (thread, text) = line, record.split(None, 1)
        if text.endswith(" <unfinished ...>"):
            unfinished[thread] = line, text.removesuffix(" <unfinished ...>")
            continue
        if text.startswith("<..."):
            began_at, head = unfinished.pop(thread)
            text = head + text.partition("resumed>")[2]
        if call := re.match(r"(\w+)\((.*)\) += (\d+)", text):
            yield began_at, line, call[1], call[2].split(", "), int(call[3])


def _paths(arguments):
    """Return the paths that a call names, or else the path of its descriptor."""
    base, paths = Path(), []
    for argument in arguments:
        if descriptor := re.match(r"\w+<([\\x0-9a-f]*)>", argument):
            base = Path(os.fsdecode(_unhex(descriptor[1])))
        elif argument.startswith('"'):
            paths.append(base / os.fsdecode(_unhex(argument)))
    return paths or [base]


class TracedDisk:
    """The directory `root`, which was empty when the trace began."""

    def __init__(self, root):
        self.root, self.top = root, Inode(dict)

    def find(self, path):
        if not path.is_relative_to(self.root) or ".shared" in path.parts:
            return None
        inode = self.top
        for name in path.relative_to(self.root).parts:
            inode = inode and inode.cached.get(name)
        return inode

    def replay(self, trace):
        """Yield a label just before each sync returns, when least is durable, and at the end."""
        for began_at, line, name, arguments, result in _successful_calls(trace):
            paths = _paths(arguments[:1] if name == "pwrite64" else arguments)
            if name not in ("fsync", "fdatasync", "pwrite64", "ftruncate"):
                self._change_names(line, name, arguments, paths[0], paths[-1])
            elif (inode := self.find(paths[0])) is None:
                continue
            elif name == "ftruncate":
                inode.change(line, (int(arguments[1]), None))
            elif name == "pwrite64":
                data = _unhex(arguments[1])  # only preallocated zeros exceed strace's limit
                step = SECTOR_BYTES if any(data) else result
                data = data.ljust(result, b"\0")[:result]
                for at in range(0, result, step):
                    inode.change(line, (int(arguments[3]) + at, data[at : at + step]))
            else:
                yield f"{name} of {paths[0]} in line {line + 1}"
                inode.sync(began_at)
        yield "the end"

    def _change_names(self, line, name, arguments, source, target):
        if (directory := self.find(target.parent)) is None or target.name == ".shared":
            return
        if name == "openat":
            if "O_CREAT" in arguments[2] and self.find(target) is None:
                directory.change(line, {target.name: Inode(bytearray)})
        elif name.startswith("mkdir"):
            directory.change(line, {target.name: Inode(dict)})
        elif name.startswith(("unlink", "rmdir")):
            directory.change(line, {target.name: None})
        elif name.startswith("link"):
            directory.change(line, {target.name: self.find(source)})
        else:
            assert source.parent == target.parent, "a move between directories is not modelled"
            directory.change(line, {source.name: None, target.name: self.find(source)})
