"""The job loop of `folkmoot queue work`, which runs a command for each job."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from folkmoot.api.cluster import Cluster
from folkmoot.cli.common.encoding import typed_values
from folkmoot.cli.common.exits import ExitCode, NotExecutable, TooLong
from folkmoot.cli.common.options import Options
from folkmoot.cli.common.output import to_json
from folkmoot.cli.common.retries import ReportingRetry
from folkmoot.cli.common.running import Signals
from folkmoot.cli.common.values import Codec, TypedValues
from folkmoot.cli.jobs.lock_and_elect import Run
from folkmoot.client.session.retry import is_retried
from folkmoot.core.errors import FolkmootError, TaskLost, TaskTimeout, TooLarge, UsageError
from folkmoot.primitives.messaging.job_loop import JobLoop
from folkmoot.primitives.messaging.queue import Queue, Task
from folkmoot.primitives.messaging.task import not_stored
from folkmoot.primitives.values.json_form import stored_to_form
from folkmoot.runtime.system.disk import read_at_most


class Choices(NamedTuple):
    """The queue's name, and the values of `--codec`, `--once` and `--timeout`."""

    name: str
    codec: Codec | None
    once: bool
    wait_s: float | None


class CommandLoop(JobLoop[bytes]):
    """Runs the command until a signal, `--once` or `--timeout` ends it. `code` is the exit code."""

    def __init__(
        self,
        cluster: Cluster,
        queue: Queue[bytes],
        options: Options,
        command: Run,
        signals: Signals,
        choices: Choices,
    ) -> None:
        super().__init__(queue, ReportingRetry(cluster, options))
        self.code = int(ExitCode.OK)
        self._cluster, self._options, self._choices = cluster, options, choices
        self._command, self._signals = command, signals
        self._has_run = False

    def continues(self) -> bool:
        """Return whether to take another job."""
        return not (self._signals.told_to_end or (self._choices.once and self._has_run))

    async def take(self) -> Task[bytes] | None:
        """Wait for a job. After `--timeout`, the cluster has to confirm that there is none."""
        if self._choices.wait_s != 0:
            with suppress(TaskTimeout):
                return await self.obtain(self._choices.wait_s)
        try:
            return await self.obtain(0)  # raises Unavailable if the cluster does not respond
        except TaskTimeout:
            if self._choices.once:
                raise
        self.code = ExitCode.OK
        return None

    async def perform(self, task: Task[bytes]) -> None:
        """Run the command for a job. A nonzero exit fails the job, or puts it back on shutdown."""
        self._has_run = True
        self.code = await self._run_command(task)
        if self.code and self._signals.told_to_end:
            await task.put_back()
            self._options.notice(f"item {task.id} was put back")
        elif self.code:
            await task.fail(reason=f"exit code {self.code}")
            if not self._choices.once:
                self._options.notice(f"item {task.id} failed with exit code {self.code}")

    async def recover(self, task: Task[bytes] | None, error: Exception) -> None:
        """Handle an error so that the loop can continue, or raise it.

        A lost job is only reported, except with `--once`. A failed wait for a job follows the retry
        policy, but with `--timeout` it is retried only after a lost session or an unknown outcome.
        """
        may_wait = self._choices.wait_s is None or is_retried(error, is_established=False)
        if isinstance(error, TaskLost) and not self._choices.once:
            self._options.notice(f"{error}; another worker gets it")
        elif task is None and isinstance(error, FolkmootError) and may_wait:
            await self.retry.after(error)
        else:
            raise error

    async def _run_command(self, task: Task[bytes]) -> int:
        name, codec = self._choices.name, self._choices.codec
        # Look up the codec for each job, because it can change whenever the queue is empty.
        if codec is None:
            codec = (await typed_values(self._cluster, "queue", name, (), None, None)).codec
        try:
            variables = {"FOLKMOOT_QUEUE": name, **_variables(task, codec, self._options.tagged)}
            if task.keeps_result:
                return await self._run_for_result(task, codec, variables)
            return await self._command(variables)
        except (TooLong, ValueError) as error:
            # ValueError means that the job's value cannot be decoded, or contains a NUL byte.
            self._options.notice(f"item {task.id} cannot be passed to the command: {error}")
            return ExitCode.NOT_EXECUTABLE
        except NotExecutable:  # the job is not at fault, and every other job would fail too
            await task.put_back()
            raise

    async def _run_for_result(
        self, task: Task[bytes], codec: Codec, variables: dict[str, str]
    ) -> int:
        """Run the command with a file for the job's result, and take that if it succeeds."""
        with tempfile.TemporaryDirectory(prefix="folkmoot-", ignore_cleanup_errors=True) as folder:
            path = Path(folder, "result")
            path.touch()  # noqa: ASYNC240 - an empty local file
            if code := await self._command({**variables, "FOLKMOOT_RESULT": str(path)}):
                return code
            try:
                task.set_result(self._encoded_result(path, codec))
            except (OSError, UsageError) as error:
                task._complete_with(not_stored(str(error)))  # noqa: SLF001 - as `set_result` does
            return code

    def _encoded_result(self, path: Path, codec: Codec) -> bytes:
        limit = self.client.limits.value_bytes_max
        with path.open("rb") as file:
            if (data := read_at_most(file, limit)) is None:
                raise TooLarge(f"FOLKMOOT_RESULT is larger than value_bytes_max, {limit} bytes")
        values = TypedValues("the result", codec)
        if self._options.tagged and data:
            return values.encode_entry(data, "tagged")[0]
        if codec == "bytes":
            return data
        try:
            data.decode()
        except UnicodeDecodeError:
            raise UsageError(
                "FOLKMOOT_RESULT is not UTF-8 text: pass --tagged to `queue work`, and write bytes "
                'as {"$bytes": "BASE64"}'
            ) from None
        return values.encode_entry(data.removesuffix(b"\n"), "text")[0]


def _variables(task: Task[bytes], codec: Codec | None, is_tagged: bool = False) -> dict[str, str]:

    if is_tagged:
        text = to_json(stored_to_form(task.value, codec or "msgpack"))
    elif codec == "bytes":
        text = os.fsdecode(task.value)
    else:
        value = TypedValues("", codec or "msgpack").decode(task.value)
        text = value if isinstance(value, str) else to_json(value)
    return {
        "FOLKMOOT_VALUE": text,
        "FOLKMOOT_ATTEMPT": str(task.attempt),
        "FOLKMOOT_TOKEN": str(task.token),
    }
