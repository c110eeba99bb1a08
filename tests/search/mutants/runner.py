"""Runs tests against mutants: collected once, then each mutant in a forked process."""

from __future__ import annotations

import gc
import inspect
import json
import os
import resource
import signal
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import coverage
import pytest

from tests.search.mutants.mutations import Mutant, digest

PROCESS_BYTES_MAX = 2 << 30
HANG_FACTOR, HANG_BASE_S = 5, 1.0
"""A test hangs once it has used this many times its usual CPU time, plus the base."""
BLOCKED_S = 120
"""Or once it has taken this long by the clock."""
_FINISHED = "finished"


class Journal(dict[str, Any]):
    """Results that are written down as they come, so that a later run goes on from there."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        super().__init__(map(json.loads, path.read_text().splitlines()))
        self._path = path

    def record(self, key: str, value: object) -> None:
        self[key] = value
        with self._path.open("a") as file:
            file.write(json.dumps([key, value]) + "\n")


class Runner:
    """The tests of one group, what each of them covers, and what became of each mutant."""

    def __init__(self, items: Sequence[pytest.Item], sources: list[Path], directory: Path) -> None:
        self._items = {_key_of(item): item for item in items}
        self._sources = [str(path) for path in sources]
        version = digest("".join(path.read_text(encoding="utf-8") for path in sources))
        self._profiles = Journal(directory / f"coverage-{version}.ndjson")
        self._results = Journal(directory / "results.ndjson")
        self._covering: dict[tuple[str, int], set[str]] = defaultdict(set)
        self._kills: Counter[tuple[str, str]] = Counter()
        """By function and test: what has killed one mutant is likely to kill its neighbour."""
        gc.unfreeze()  # what an earlier group has frozen would not be listed
        self._functions = {
            _place_of(one.__code__): one for one in gc.get_objects() if type(one) is FunctionType
        }
        gc.freeze()  # else each child would copy all memory by collecting garbage

    def measure(self, ends_at: float) -> bool:
        """Run new tests on the unchanged code; return whether the time was enough."""
        new = [key for key in self._items if key not in self._profiles]
        for key, profile in _forked(partial(self._profile, new, ends_at)):
            if profile is None:
                pytest.exit(f"{self._items[key].nodeid} fails without a mutant: mend that first")
            self._profiles.record(key, profile)
        if self._items.keys() - self._profiles.keys():
            return False
        for key in self._items:
            for source, lines in self._profiles[key]["lines"].items():
                for line in lines:
                    self._covering[source, line].add(key)
        return True

    def _profile(self, keys: list[str], ends_at: float) -> Iterator[object]:
        tracer = coverage.Coverage(data_file=None, config_file=False, include=self._sources)
        tracer.set_option("run:disable_warnings", ["no-data-collected"])
        for key in keys:
            if time.monotonic() > ends_at:
                return
            with tracer.collect():
                begun = time.process_time()
                has_passed = _passes(self._items[key])
                cpu_s = time.process_time() - begun
            data = tracer.get_data()
            lines = {source: data.lines(source) for source in data.measured_files()}
            data.erase()
            yield key, {"cpu_s": cpu_s, "lines": lines} if has_passed else None

    def is_killed(self, mutant: Mutant, budget_s: float, ends_at: float) -> bool | None:
        """Run the covering tests that this mutant has not met yet. None: time is up."""
        name = f"{mutant.name} {mutant.source_hash}"
        result = self._results.get(name, {"killer": None, "passed": []})
        if result["killer"] in self._items:
            return True
        passed = set(result["passed"])
        keys = [key for key in self._fastest(mutant, budget_s) if key not in passed]
        if not keys:
            return False
        if time.monotonic() > ends_at:
            return None
        keys.sort(key=lambda key: self._cpu_s(key) / (1 + 20 * self._kills[mutant.function, key]))
        changes = {self._functions[_place_of(code)]: code for code in mutant.compile()}
        *before, last = _forked(partial(self._attack, changes, keys))
        if last == _FINISHED:
            self._results.record(name, {"killer": None, "passed": [*passed, *before]})
            return False
        self._confirm(last)
        self._kills[mutant.function, last] += 1
        self._results.record(name, {"killer": last, "passed": []})
        return True

    def _confirm(self, key: str) -> None:
        """Stop at a test that fails outside its usual order: it would seem to kill everything."""
        is_new = all(key != killer for _, killer in self._kills)
        if is_new and _FINISHED not in list(_forked(partial(self._attack, {}, [key]))):
            pytest.exit(f"{self._items[key].nodeid} fails when it runs alone: mend that first")

    def _cpu_s(self, key: str) -> float:
        return float(self._profiles[key]["cpu_s"])

    def _fastest(self, mutant: Mutant, budget_s: float) -> Iterator[str]:
        """Yield covering tests while the budget lasts, and always those of the module's own."""
        keys = {key for line in mutant.lines for key in self._covering[str(mutant.path), line]}
        for key in sorted(keys, key=self._cpu_s):
            if budget_s > 0 or self._items[key].path.name.startswith(f"test_{mutant.path.stem}"):
                yield key
            budget_s -= self._cpu_s(key)

    def _attack(self, changes: dict[FunctionType, CodeType], keys: list[str]) -> Iterator[str]:
        """Name each test before it runs: the last one named has failed, hung or crashed."""
        resource.setrlimit(resource.RLIMIT_DATA, (PROCESS_BYTES_MAX, PROCESS_BYTES_MAX))
        for function, code in changes.items():
            code = code.replace(co_freevars=function.__code__.co_freevars)  # if `super()` is gone
            function.__code__ = code  # reaches all who have imported the function by name
        for key in keys:
            yield key
            signal.setitimer(signal.ITIMER_PROF, HANG_BASE_S + HANG_FACTOR * self._cpu_s(key))
            signal.alarm(BLOCKED_S)
            if not _passes(self._items[key]):
                return
        yield _FINISHED


def _place_of(code: CodeType) -> tuple[str, str, int]:
    return code.co_filename, code.co_qualname, code.co_firstlineno


_source_of = cache(inspect.getsource)


def _key_of(item: pytest.Item) -> str:
    """Name a test so that it counts as a new one when it is edited."""
    assert isinstance(item, pytest.Function), item
    return digest(item.nodeid + _source_of(item.function))


def _passes(item: pytest.Item) -> bool:
    """Run a test without pytest's reports, which take longer than most tests."""
    nothing = pytest.CallInfo.from_call(lambda: None, "setup")
    item.ihook.pytest_runtest_makereport(item=item, call=nothing)  # `tmp_path` expects one
    try:
        try:
            item.ihook.pytest_runtest_setup(item=item)
            item.ihook.pytest_runtest_call(item=item)  # not `runtest`: `caplog` needs the hook
        finally:
            item.ihook.pytest_runtest_teardown(item=item, nextitem=None)
    except pytest.skip.Exception:
        return True
    except (Exception, pytest.fail.Exception):  # noqa: BLE001 - that is how a test fails
        return False
    return not getattr(item, "_excinfo", None)  # where a unittest case leaves its failure


def _forked(work: Callable[[], Iterator[object]]) -> Iterator[Any]:
    """Yield what `work` yields in a child process, until it ends or dies."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            os.close(reading)
            with os.fdopen(writing, "w") as pipe:
                for value in work():
                    print(json.dumps(value), file=pipe, flush=True)
        except BrokenPipeError:
            pass  # the parent has stopped, and says why
        except Exception:  # noqa: BLE001 - the child must never return into the parent's code
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as pipe:
        yield from map(json.loads, pipe)
    os.waitpid(child, 0)
