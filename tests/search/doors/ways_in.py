"""The ways into a cluster. Each has a method for every operation of the model that it offers.

Their first argument is a `Target`. `key` is a tuple, which is empty for a value. They return the
same results, with the three constants below in place of their own errors.
"""

import base64
import io
import json
import math
import os
import subprocess
import sys
from itertools import islice
from typing import NamedTuple
from unittest import mock
from urllib.parse import quote

import folkmoot
from tests.support.cli.runner import cli

ABSENT, REFUSED, OUT_OF_BOUNDS = "<absent>", "<refused>", "<out of bounds>"
ERROR_CODES = {
    **dict.fromkeys(("absent", "not_found", "not_granted"), ABSENT),
    **dict.fromkeys(("condition_failed", "not_done"), REFUSED),
    "out_of_bounds": OUT_OF_BOUNDS,
}
TAGS = {
    "$bytes": base64.b64decode,
    "$int": int,
    "$float": float,
    "$map": lambda pairs: {untag(key): untag(one) for key, one in pairs},
}


class NotOffered(Exception):
    """This way in offers the operation, but not with these arguments."""


class Target(NamedTuple):
    kind: str
    name: str
    codec: str | None  # None leaves it to the resource's codec record


def tag(value):
    """Return the tagged form, as docs/export.md specifies it."""
    match value:
        case bytes():
            return {"$bytes": base64.b64encode(value).decode()}
        case int() if abs(value) >= 2**53:
            return {"$int": str(value)}
        case float() if not math.isfinite(value):
            return {"$float": str(value)}
        case list():
            return [*map(tag, value)]
        case dict() if len(value) == 1 and value.keys() <= TAGS.keys():
            return {"$map": [[key, tag(one)] for key, one in value.items()]}
        case dict():
            return {key: tag(one) for key, one in value.items()}
    return value


def untag(form):
    match form:
        case list():
            return [*map(untag, form)]
        case dict() if len(form) == 1 and form.keys() <= TAGS.keys():
            [(name, body)] = form.items()
            return TAGS[name](body)
        case dict():
            return {key: untag(one) for key, one in form.items()}
    return form


def _tagged_json(value):
    return json.dumps(tag(value), ensure_ascii=False)


def _given(**options):
    return {name: one for name, one in options.items() if one is not None}


def _flags(**options):
    return [f"--{name.replace('_', '-')}={one}" for name, one in _given(**options).items()]


def _fields(found, *names):
    """Return the decoded fields of a JSON object or of each in a list. Constants pass through."""
    if isinstance(found, list):
        return [_fields(one, *names) for one in found]
    if isinstance(found, str):
        return found
    values = [untag(found[name]) for name in names]
    return values if names[1:] else values[0]


def _known_error(code, details):
    assert code in ERROR_CODES, f"the error {code}\n{details}"
    return ERROR_CODES[code]


class Library:
    """Either Python API. `finish` calls a function, and waits for its result."""

    def __init__(self, cluster, finish):
        self._cluster, self._finish = cluster, finish

    def _call(self, target, method, *args, **options):
        def start():
            proxy = getattr(self._cluster, target.kind)(target.name, **_given(codec=target.codec))
            return getattr(proxy, method)(*args, **options)

        try:
            return self._finish(start)
        except folkmoot.TaskTimeout:
            return ABSENT
        except folkmoot.FolkmootError as error:
            return _known_error(error.code, error)

    def set(self, target, key, value, **options):
        return self._call(target, "set", *key, value, **_given(**options))

    def get(self, target, key):
        entry = self._call(target, "entry", *key)
        return (entry.value, entry.version, entry.ttl) if entry else ABSENT

    def delete(self, target, key, **condition):
        return bool(self._call(target, "delete", *key, **condition))

    def items(self, target, prefix, limit):
        found, start = [], ""
        while start is not None:
            page = self._call(target, "page", prefix=prefix, start=start, limit=limit)
            found, start = [*found, *page.items.items()], page.next
        return found

    def add(self, target, number):
        return self._call(target, "add", number)

    def put(self, target, value, **options):
        return self._call(target, "put", value, **options)

    def jobs(self, target, which):
        found = self._call(target, "next", 100) if which == "next" else self._call(target, "dead")
        return [(job.id, job.value) for job in found]

    def take(self, target, fate):
        if (task := self._call(target, "obtain", timeout=0)) is ABSENT:
            return ABSENT
        fates = {"ack": task.release, "put back": task.put_back}
        self._finish(fates.get(fate, lambda: task.fail(is_hopeless=True)))
        return task.id, task.value

    def publish(self, target, value):
        return self._call(target, "publish", value)

    def read(self, target, since, count):
        return [(one.revision, one.value) for one in self._call(target, "tail", count)]


class Command:
    """The command line, with --json and --tagged."""

    def __init__(self, url):
        self._url = url

    def _run(self, command, target, *words, **options):
        """Return the documents that the command prints, or a constant in a list."""
        flags = _flags(url=self._url, timeout=60, codec=target.codec, **options)
        flags += ["--json"] if command == "counter" else ["--json", "--tagged"]
        done = cli([*command.split(), *flags, "--", target.name, *words], None)
        if done.code:
            return [_known_error(json.loads(done.err)["error"]["code"], done)]
        return [json.loads(line) for line in done.out.split("\n")[:-1]]

    def _on_entry(self, action, target, key, *words, **options):
        if key:
            return self._run(action, target, *key, *words, **options)[0]
        return self._run("value", target, action, *words, **options)[0]

    def set(self, target, key, value, **options):
        found = self._on_entry("set", target, key, _tagged_json(value), **options)
        return _fields(found, "revision")

    def get(self, target, key):
        return _fields(self._on_entry("get", target, key), "value", "version", "ttl")

    def delete(self, target, key, **condition):
        condition = {name: _tagged_json(one) for name, one in condition.items()}
        return self._on_entry("del", target, key, **condition) not in (ABSENT, REFUSED)

    def items(self, target, prefix, limit):
        return _fields(self._run("items", target, prefix=prefix), "key", "value")

    def add(self, target, number):
        return _fields(self._run("counter", target, "add", number)[0], "value")

    def put(self, target, value, **options):
        [found] = self._run("queue put", target, _tagged_json(value), **options)
        return _fields(found, "revision")

    def jobs(self, target, which):
        command = "queue next -n100" if which == "next" else "queue dead"
        return _fields(self._run(command, target)[0], "id", "value")

    def publish(self, target, value):
        return _fields(self._run("pub", target, _tagged_json(value))[0], "revision")

    def read(self, target, since, count):
        return _fields(self._run("sub", target, since=since, count=count), "revision", "value")


class Script:
    """The command line as a shell script uses it: with --type, standard input and piped fields."""

    def __init__(self, url):
        self._url = url

    def _write(self, command, target, words, value, **options):
        if any(word.startswith("-") for word in (target.name, *words)):
            raise NotOffered  # such a word needs `--`, after which `-` is not standard input
        if isinstance(value, bytes):
            type_, data = "bytes", value
        elif isinstance(value, str):
            type_, data = "text", value.encode()
        elif type(value) is int:
            type_, data = "int", b"%d\n" % value
        elif tag(value) == value and "base64" not in repr(value):
            type_, data = "json", json.dumps(value).encode()
        else:
            raise NotOffered  # plain JSON cannot express this value
        flags = _flags(url=self._url, timeout=60, codec=target.codec, type=type_, **options)
        with mock.patch.object(sys, "stdin", io.TextIOWrapper(io.BytesIO(data))):
            done = cli([*command.split(), target.name, *words, "-", *flags], None)
        assert done.code in (0, 1), f"exit code {done.code}\n{done}"
        return REFUSED if done.code else int(done.out)

    def set(self, target, key, value, **options):
        return self._write("set" if key else "value", target, key or ["set"], value, **options)

    def put(self, target, value, **options):
        return self._write("queue put", target, [], value, **options)

    def publish(self, target, value):
        return self._write("pub", target, [], value)

    def items(self, target, prefix, limit):
        flags = _flags(url=self._url, timeout=60, codec=target.codec, prefix=prefix)
        lines = cli(["items", "--tagged", *flags, "--", target.name]).out.split("\n")[:-1]
        rows = [map(self._decode, line.split("\t")) for line in lines]
        return [(key, untag(json.loads(value))) for key, value in rows]

    def _decode(self, field):
        """Decode a piped field as docs/command-line.md says."""
        if "\\" not in field:
            return field
        command = ["bash", "-c", 'printf %b "$1"', "-", field]
        output = subprocess.check_output(command, env=os.environ | {"LC_ALL": "C.UTF-8"})
        return output.decode(errors="replace")


def _segment(text):
    return f",{text}" if text in ("", ".", "..") else quote(text, safe="")


def _path(target, key=()):
    return "/keys/".join([f"{target.kind}s/{_segment(target.name)}", *map(_segment, key)])


class Routes:
    """The gateway's routes for single operations."""

    def __init__(self, http):
        self._http = http

    def call(self, method, path, body=None, headers=None, **query):
        response = self._http.request(
            method, path, content=body, headers=headers, params=_given(**query)
        )
        document = response.json() if response.content else None
        return document if response.is_success else _known_error(document["code"], document)

    def set(self, target, key, value, ttl, if_version):
        conditions = {None: {}, 0: {"If-None-Match": "*"}}
        headers = conditions.get(if_version, {"If-Match": f'"{if_version}"'})
        path, body = _path(target, key), _tagged_json(value)
        found = self.call("PUT", path, body, headers, codec=target.codec, ttl=ttl)
        return _fields(found, "revision")

    def get(self, target, key):
        found = self.call("GET", _path(target, key), codec=target.codec)
        return _fields(found, "value", "version", "ttl")

    def delete(self, target, key, **condition):
        condition = {name: _tagged_json(one) for name, one in condition.items()}
        found = self.call("DELETE", _path(target, key), codec=target.codec, **condition)
        return _fields(found, "deleted") is True

    def items(self, target, prefix, limit):
        found, query = [], {"codec": target.codec, "prefix": prefix, "limit": limit, "cursor": ""}
        while query["cursor"] is not None:
            page = self.call("GET", _path(target), **query)
            found, query["cursor"] = found + page["items"], page["next"]
        return _fields(found, "key", "value")

    def add(self, target, number):
        return _fields(self.call("POST", f"{_path(target)}/add", by=number), "value")

    def put(self, target, value, **options):
        path, body = f"{_path(target)}/items", _tagged_json(value)
        return _fields(self.call("POST", path, body, codec=target.codec, **options), "item")

    def take(self, target, fate):
        grant = self.call("POST", f"{_path(target)}/take", codec=target.codec, ttl=30)
        if grant is not ABSENT:
            path = f"grants/{grant['id']}"
            if fate == "bury":
                self.call("POST", f"{path}/fail", retry=False)
            else:
                self.call(*(("POST", f"{path}/ack") if fate == "ack" else ("DELETE", path)))
        return _fields(grant, "item", "value")

    def publish(self, target, value):
        path, body = f"{_path(target)}/messages", _tagged_json(value)
        return _fields(self.call("POST", path, body, codec=target.codec), "revision")

    def read(self, target, since, count):
        query = _given(codec=target.codec, since=since)
        with self._http.stream("GET", f"{_path(target)}/events", params=query) as response:
            lines = (line for line in response.iter_lines() if line.startswith("data: "))
            events = [json.loads(line.removeprefix("data: ")) for line in islice(lines, count)]
        return _fields(events, "revision", "value")


class Transactions:
    """The gateway's transactions, with one operation each."""

    def __init__(self, http):
        self._routes = Routes(http)

    def _do(self, action, target, values, **options):
        operation = {"op": f"{target.kind}.{action}", "name": target.name}
        operation |= _given(codec=target.codec, **options)
        operation |= {name: tag(one) for name, one in values.items()}
        found = self._routes.call("POST", "transactions", json.dumps([operation]))
        return found if isinstance(found, str) else untag(found["results"][0])

    def set(self, target, key, value, **options):
        return self._do("set", target, {"value": value}, key=next(iter(key), None), **options)

    def delete(self, target, key, **condition):
        return self._do("delete", target, condition, key=next(iter(key), None)) is not REFUSED

    def add(self, target, number):
        return self._do("add", target, {"by": number})

    def put(self, target, value, **options):
        return self._do("put", target, {"value": value}, **options)

    def publish(self, target, value):
        return self._do("publish", target, {"value": value})
