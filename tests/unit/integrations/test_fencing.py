"""Databases, files, S3 and other services refuse a token below one that they have seen."""

from __future__ import annotations

import asyncio
import fcntl
import os
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from contextvars import ContextVar, copy_context
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import attrs
import pytest
import sqlalchemy
from sqlalchemy.orm import Session

import folkmoot
from folkmoot.integrations import files, http, s3, sql
from tests.support.processes import run_python


@attrs.frozen
class Held:
    """A grant."""

    token: int

    @property
    def fence(self) -> tuple[int, int]:
        return 17, self.token


NOBODYS = http.CallersGrant((0, 0))


# SQL


def test_a_transaction_that_comes_too_late_changes_nothing(tmp_path: Path) -> None:
    old, new = (sqlite3.connect(tmp_path / "db", timeout=10) for _ in range(2))
    with old:
        sql.create_table(old)
        old.execute("CREATE TABLE accounts (balance INTEGER)")
        old.execute("INSERT INTO accounts VALUES (100)")
    with new:
        sql.fence(new, "account", Held(8))
        new.execute("UPDATE accounts SET balance = 90")

    def come_too_late() -> None:
        with old:
            old.execute("UPDATE accounts SET balance = 95")
            sql.fence(old, "account", Held(7))

    with pytest.raises(folkmoot.Fenced, match="'account': token 8 has written here, above 7"):
        come_too_late()
    with new:
        sql.fence(new, "account", 8)  # the same holder again
        sql.fence(new, "another", 1)
    assert new.execute("SELECT balance FROM accounts").fetchone() == (90,)
    with pytest.raises(folkmoot.UsageError):
        sql.fence(new, "account", 0)
    for connection in (old, new):
        connection.close()


class ChangedRows:
    """A cursor that counts as MySQL's do: a row to which an UPDATE gives what it has is not one."""

    def __init__(self, cursor: sqlite3.Cursor) -> None:
        self._cursor = cursor
        self.rowcount, self.fetchall = 0, cursor.fetchall

    def execute(self, statement: str, arguments: tuple[Any, ...] = ()) -> None:
        before = self._rows() if statement.startswith("UPDATE") else None
        self.rowcount = self._cursor.execute(statement, arguments).rowcount
        if before is not None:
            self.rowcount = len(self._rows() - before)

    def _rows(self) -> set[Any]:
        return {*self._cursor.execute("SELECT * FROM folkmoot_fences")}


class OwnConnection(sqlite3.Connection):
    """One that an application has derived."""

    def cursor(self, *_: Any) -> Any:
        return ChangedRows(super().cursor())


def test_the_same_holder_writes_twice_where_only_changed_rows_count() -> None:
    connection = sqlite3.connect(":memory:", factory=OwnConnection)
    sql.create_table(connection)
    for token in (5, 5, 6):
        sql.fence(connection, "a", token)
    with pytest.raises(folkmoot.Fenced):
        sql.fence(connection, "a", 5)
    connection.close()


def test_a_driver_that_does_not_say_what_it_has_done_is_refused() -> None:
    cursor = SimpleNamespace(execute=lambda *_: None, fetchall=list, rowcount=1)
    connection = SimpleNamespace(cursor=lambda: cursor, commit=lambda: None)
    with pytest.raises(folkmoot.UsageError, match="whether it is in a transaction"):
        sql.fence(connection, "a", 5)
    connection.autocommit, cursor.rowcount = False, -1
    with pytest.raises(folkmoot.UsageError, match="how many rows"):
        sql.fence(connection, "a", 5)


@pytest.mark.parametrize("asked", ["in_transaction", "is_in_transaction"])
def test_only_a_clear_yes_counts_as_a_transaction(asked: str) -> None:
    """Reproduces peewee's method, which was taken for true without being called."""
    cursor = SimpleNamespace(execute=lambda *_: None, fetchall=list, rowcount=1)
    connection = SimpleNamespace(cursor=lambda: cursor, commit=lambda: None)
    for answer in (lambda: False, object(), object):
        setattr(connection, asked, answer)
        with pytest.raises(folkmoot.UsageError, match="transaction"):
            sql.fence(connection, "a", 5)
    setattr(connection, asked, lambda: True)
    sql.fence(connection, "a", 5)


@pytest.mark.parametrize("row", [lambda *_: {}, lambda *_: "123", lambda *_: 1 / 0])
def test_a_stale_token_is_fenced_however_rows_are_made(row: Any) -> None:
    connection = sqlite3.connect(":memory:")
    connection.row_factory = row
    sql.create_table(connection)
    sql.fence(connection, "a", 123)
    with pytest.raises(folkmoot.Fenced, match="a greater token"):
        sql.fence(connection, "a", 50)
    connection.close()


def test_a_name_is_a_text() -> None:
    """SQLite would make a new row for each None, and let every token pass."""
    with pytest.raises(folkmoot.UsageError, match="None is no name"):
        sql.fence(None, None, 5)  # type: ignore[arg-type]


@pytest.mark.parametrize("name", ["SSECustomerKey", "RequestPayer", "ExpectedBucketOwner"])
def test_s3_is_asked_with_what_gives_access_to_the_object(name: str) -> None:
    client = mock.Mock(**{"head_object.return_value": {"Metadata": {}, "ETag": "1"}})
    s3.put(client, "bucket", "key", b"5", 5, ContentType="text/plain", **{name: "given"})
    client.head_object.assert_called_once_with(Bucket="bucket", Key="key", **{name: "given"})


class OwnSession(Session):
    """One that an application has derived."""


def test_without_a_transaction_nothing_is_protected(tmp_path: Path) -> None:
    connection = sqlite3.connect(tmp_path / "db", isolation_level=None)
    sql.create_table(connection)
    with pytest.raises(folkmoot.UsageError, match="commits each statement by itself"):
        sql.fence(connection, "a", Held(5))
    connection.execute("BEGIN")
    sql.fence(connection, "a", Held(5))
    connection.close()


@pytest.mark.parametrize("kind", ["connection", "session"])
def test_sqlalchemy(kind: str) -> None:
    engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.StaticPool)

    def open_it() -> Any:
        return engine.begin() if kind == "connection" else OwnSession(engine)

    with engine.begin() as connection:
        sql.create_table(connection)
    with open_it() as one:
        sql.fence(one, "a", Held(5))
        if kind == "session":
            one.commit()
    with pytest.raises(folkmoot.Fenced), open_it() as one:
        sql.fence(one, "a", Held(4))
    engine.dispose()


@pytest.fixture
def engine(tmp_path: Path) -> Any:
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/db", poolclass=sqlalchemy.NullPool)
    with engine.begin() as connection:
        sql.create_table(connection)
    return engine


def assert_savepoints_are_refused(session: Session) -> None:
    for target in lambda: session, session.connection:
        sql.fence(target(), "a", 5)
        with session.begin_nested(), pytest.raises(folkmoot.UsageError, match="savepoint"):
            sql.fence(target(), "a", 6)
    sql.fence(session, "a", 5)  # the refused token was not recorded


def test_a_fence_in_a_savepoint_is_refused(engine: Any) -> None:
    with Session(engine) as session:
        assert_savepoints_are_refused(session)
    with engine.begin() as connection, connection.begin_nested():  # noqa: SIM117
        with pytest.raises(folkmoot.UsageError, match="savepoint"):
            sql.fence(connection, "a", 5)


@pytest.mark.parametrize("mode", ["create_savepoint", "conditional_savepoint"])
def test_a_test_session_may_be_joined_by_a_savepoint(engine: Any, mode: Any) -> None:
    with engine.begin() as connection:
        if mode == "conditional_savepoint":
            connection.begin_nested()
        with Session(connection, join_transaction_mode=mode) as session:
            assert_savepoints_are_refused(session)


def test_a_session_that_routes_is_fenced_where_it_writes() -> None:
    primary, replica = (sqlalchemy.create_engine("sqlite://") for _ in range(2))

    class Routing(Session):
        def get_bind(self, *_: Any, clause: Any = None, **__: Any) -> sqlalchemy.Engine:
            return primary if str(clause).startswith("UPDATE") else replica

    with primary.begin() as connection:
        sql.create_table(connection)
        sql.fence(connection, "a", 5)
    with Routing() as session, pytest.raises(folkmoot.Fenced):
        sql.fence(session, "a", 4)
    for engine in (primary, replica):
        engine.dispose()


@pytest.mark.parametrize("token", [0, -1, NOBODYS])
def test_an_invalid_token_writes_nothing(tmp_path: Path, token: Any) -> None:
    """Not even what nobody has written yet."""
    with pytest.raises(folkmoot.UsageError):
        files.write(tmp_path / "new", b"", token)
    with pytest.raises(folkmoot.UsageError):
        s3.put(None, "bucket", "new", b"", token)
    assert not [*tmp_path.iterdir()]


# Files


def test_a_writer_that_dies_does_not_let_old_tokens_in(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files.write(tmp_path / "report", b"eight", 8)

    def die(*_: object) -> None:
        raise OSError("the disk is full")

    monkeypatch.setattr(files, "_replace", die)
    with pytest.raises(OSError, match="full"):
        files.write(tmp_path / "report", b"nine", 9)
    monkeypatch.undo()
    with pytest.raises(folkmoot.Fenced, match="token 9 has written it, above 8"):
        files.write(tmp_path / "report", b"old", 8)
    (tmp_path / "report").chmod(0o600)
    (tmp_path / "link").symlink_to("report")
    files.write(tmp_path / "link", b"ten", 10)
    assert (tmp_path / "report").read_bytes() == b"ten"
    assert (tmp_path / "report").stat().st_mode & 0o777 == 0o600


def test_new_content_is_private_and_follows_no_link(tmp_path: Path) -> None:
    for name in ("report", "other"):
        files.write(tmp_path / name, b"old", 1)
    new = tmp_path / ".report.new"
    new.symlink_to("other")
    with mock.patch("os.fchmod", side_effect=SystemExit), pytest.raises(SystemExit):
        files.write(tmp_path / "report", b"secret", 2)
    assert (tmp_path / "other").read_bytes() == b"old"
    assert new.stat().st_mode & 0o777 == 0o600


def test_the_token_is_not_written_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "other").write_text("old")
    (tmp_path / ".report.token").symlink_to("other")
    with pytest.raises(OSError, match=r"\.report\.token"):
        files.write(tmp_path / "report", b"one", 1)
    assert (tmp_path / "other").read_text() == "old"


@pytest.mark.slow  # needs root
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_no_other_group_gains_access_to_a_file(tmp_path: Path) -> None:
    path = tmp_path / "report"
    path.touch()
    os.chown(path, 1234, 4321)
    path.chmod(0o664)
    files.write(path, b"one", 1)
    found = path.stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (1234, 4321, 0o664)
    with mock.patch("os.fchown", side_effect=PermissionError):
        files.write(path, b"two", 2)
    assert path.stat().st_mode & 0o777 == 0o644


WRITER_AS_USER = """
import os, pathlib, sys
from folkmoot.integrations import files

token, user, *groups = map(int, sys.argv[2:])
os.setgroups(groups)
os.setgid(user)
os.setuid(user)
os.umask(0o002)
files.write(pathlib.Path(sys.argv[1]), b"%d" % token, token)
"""


@pytest.mark.slow  # needs root
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as several users")
def test_two_writers_share_a_file_in_a_setgid_directory() -> None:
    """The file's own group consists of readers, who must not be able to change its token."""
    first, second, writers, readers = 54321, 54322, 54400, 54401

    def write(token: int, user: int, *groups: int) -> str:
        return run_python("-c", WRITER_AS_USER, *map(str, (path, token, user, *groups))).stderr

    with tempfile.TemporaryDirectory() as directory:  # other users cannot reach `tmp_path`
        os.chown(directory, 0, writers)
        Path(directory).chmod(0o2775)
        path = Path(directory, "report")
        path.touch()
        os.chown(path, first, readers)
        path.chmod(0o640)
        assert write(5, first, writers, readers) == ""
        assert write(6, second, writers) == ""
        assert "token 6 has written it, above 5" in write(5, first, writers, readers)
        assert path.read_bytes() == b"6"
        token_file = path.with_name(".report.token").stat()
        assert (token_file.st_gid, token_file.st_mode & 0o777) == (writers, 0o664)


def test_a_file_is_replaced_by_rising_tokens_only(tmp_path: Path) -> None:
    path = tmp_path / "report"
    files.write(path, b"one", Held(3))
    files.write(path, b"two", Held(3))
    with pytest.raises(folkmoot.Fenced, match=r"report: token 3 has written it, above 2"):
        files.write(path, b"old", 2)
    assert path.read_bytes() == b"two"

    def write(token: int) -> int | None:
        try:
            files.write(path, b"%d" % token, token)
        except folkmoot.Fenced:
            return None
        return token

    with ThreadPoolExecutor(8) as pool:
        written = list(pool.map(write, [*range(10, 60), *range(10, 60)]))
    assert written[49] == 59
    assert path.read_bytes() == b"59"


def test_a_copy_of_the_descriptor_does_not_keep_a_file_locked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a fork has one. Reproduces writers that waited for as long as an idle pool lived."""
    flock, copies = fcntl.flock, []

    def copy_and_lock(descriptor: int, how: int) -> None:
        copies.append(os.dup(descriptor))
        flock(descriptor, how)

    monkeypatch.setattr(fcntl, "flock", copy_and_lock)
    files.write(tmp_path / "report", b"one", 1)
    with (tmp_path / ".report.token").open() as mark:
        flock(mark, fcntl.LOCK_EX | fcntl.LOCK_NB)
    for copy in copies:
        os.close(copy)


KILLED_WRITER = """
import os, pathlib, sys
from folkmoot.integrations import files

def fork_and_die(*_):
    if os.fork() == 0:
        print("forked", flush=True)
        sys.stdin.read()
    os._exit(0)

files._replace = fork_and_die
files.write(pathlib.Path(sys.argv[1]), b"one", 1)
"""


@pytest.mark.slow
def test_the_fork_of_a_writer_that_dies_does_not_keep_a_file_locked(tmp_path: Path) -> None:
    command = [sys.executable, "-c", KILLED_WRITER, str(tmp_path / "report")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == b"forked\n"
        writer.wait()
        with (tmp_path / ".report.token").open() as mark:
            fcntl.flock(mark, fcntl.LOCK_EX | fcntl.LOCK_NB)


# S3


@pytest.mark.parametrize(
    ("answers", "outcome"),
    [
        # HEAD and PUT alternate. A number is the token of an existing object.
        (["404", "OK"], None),
        (["403", "OK"], None),
        (["403", "PreconditionFailed", 3, "OK"], None),
        (["403", "PreconditionFailed", 9], "token 9"),
        (["403", "PreconditionFailed", "403", "OK"], None),
        (["403", "PreconditionFailed"] * 2 + ["403"], "s3:GetObject"),
        (["403", "ConditionalRequestConflict"] * 4 + ["403", "OK"], None),
        (["403", "AccessDenied"], "s3:PutObject"),
        (["404", "NoSuchBucket"], "NoSuchBucket"),
        ([3, "NoSuchKey", "404", "OK"], None),
        ([3, "NoSuchKey", 9], "token 9"),
        ([3, "ConditionalRequestConflict", 4, "OK"], None),
        ([3, "PreconditionFailed"] * s3.ATTEMPTS, "20 attempts"),
        ([3, "NotImplemented"], "NotImplemented"),
        (["500"], "500"),
    ],
)
def test_each_answer_to_a_conditional_write(answers, outcome):
    from botocore.exceptions import ClientError

    given = []

    def respond(**request):
        given.append(answer := answers[len(given)])
        assert ("Body" in request) == (len(given) % 2 == 0)
        if "Body" in request:
            expected = (f"e{given[-2]}", None) if isinstance(given[-2], int) else (None, "*")
            assert (request.get("IfMatch"), request.get("IfNoneMatch")) == expected
        if isinstance(answer, str) and answer != "OK":
            raise ClientError({"Error": {"Code": answer}}, "request")
        return {"ETag": f"e{answer}", "Metadata": {s3.KEY: str(answer)}}

    errors = ClientError, folkmoot.FolkmootError
    with pytest.raises(errors, match=outcome) if outcome else nullcontext():
        s3.put(SimpleNamespace(head_object=respond, put_object=respond), "bucket", "key", b"5", 5)
    assert given == answers


@pytest.fixture(params=[str.lower, str.title], ids=["directly", "behind a proxy"])
def bucket(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Iterator[Any]:
    """Reproduces stale tokens that passed where a proxy had capitalised the headers."""
    import boto3
    import moto

    def respell(parsed: dict[str, Any], **_: object) -> None:
        found = parsed.get("Metadata", {})
        parsed["Metadata"] = {request.param(name): value for name, value in found.items()}

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "testing")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with moto.mock_aws():
        client = boto3.client("s3", region_name="us-east-1")
        client.create_bucket(Bucket="bucket")
        client.meta.events.register("after-call.s3.HeadObject", respell)
        yield client


@pytest.mark.slow  # needs moto
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_an_object_is_replaced_by_rising_tokens_only(bucket: Any) -> None:
    s3.put(bucket, "bucket", "report", b"one", Held(3), ContentType="text/plain")
    s3.put(bucket, "bucket", "report", b"two", Held(4), Metadata={"by": "me"})
    with pytest.raises(folkmoot.Fenced, match="token 4 has written it, above 3"):
        s3.put(bucket, "bucket", "report", b"old", Held(3))
    found = bucket.get_object(Bucket="bucket", Key="report")
    assert (found["Body"].read(), found["Metadata"]["by"]) == (b"two", "me")


@pytest.mark.slow  # needs moto
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_metadata_that_is_passed_on_does_not_bring_its_old_token(bucket: Any) -> None:
    s3.put(bucket, "bucket", "report", b"one", 9, Metadata={s3.KEY: "3", s3.KEY.title(): "3"})
    with pytest.raises(folkmoot.Fenced):
        s3.put(bucket, "bucket", "report", b"old", 4)


@pytest.mark.slow  # needs moto
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_s3_cannot_tell_the_same_bytes_apart(bucket: Any) -> None:
    s3.put(bucket, "bucket", "report", b"one", 3)
    s3.put(bucket, "bucket", "report", b"one", 3)
    with pytest.raises(folkmoot.UsageError, match="has had these very bytes, by token 3"):
        s3.put(bucket, "bucket", "report", b"one", 4)


@pytest.mark.slow  # needs moto
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_bytes_do_not_come_back_under_a_greater_token(bucket: Any) -> None:
    """Reproduces token 5, which had compared "idle", replacing the "idle" of token 7."""
    for body in (b"idle", b"busy", b"idle"):
        s3.put(bucket, "bucket", "state", body, 5)
    for token in range(6, 6 + s3.VERSIONS):
        with pytest.raises(folkmoot.UsageError, match="has had these very bytes, by token 5"):
            s3.put(bucket, "bucket", "state", b"idle", 2**63)
        s3.put(bucket, "bucket", "state", b"busy %d" % token, 2**62 + token)
    metadata = bucket.head_object(Bucket="bucket", Key="state")["Metadata"]
    assert len(str(metadata)) < 1024  # half of what S3 takes
    s3.put(bucket, "bucket", "state", b"idle", 2**63)  # the limit that the docs state


@pytest.mark.slow  # needs moto
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_an_s3_write_that_races_with_a_newer_token_is_fenced(
    bucket: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3.put(bucket, "bucket", "report", b"one", 3)
    put, calls = bucket.put_object, []

    def overtaken(**options: Any) -> Any:
        calls.append(options["Body"])
        if len(calls) == 1:
            s3.put(bucket, "bucket", "report", b"newer", 9)
        return put(**options)

    monkeypatch.setattr(bucket, "put_object", overtaken)
    with pytest.raises(folkmoot.Fenced):
        s3.put(bucket, "bucket", "report", b"old", 4)
    assert calls == [b"old", b"newer"]
    assert bucket.get_object(Bucket="bucket", Key="report")["Body"].read() == b"newer"


# HTTP


def by_asgi(headers: dict[str, str]) -> http.Received:
    found = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        found.append(http.received())

    given = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
    asyncio.run(_call(http.asgi(app), {"type": "http", "headers": given}))
    return found[0]


async def _call(app: Any, scope: dict[str, Any]) -> None:
    await app(scope, None, None)


def by_wsgi(headers: dict[str, str]) -> http.Received:
    found = []

    def app(environ: Any, start_response: Any) -> list[bytes]:
        found.append(http.received())
        return []

    given = {f"HTTP_{name.upper().replace('-', '_')}": one for name, one in headers.items()}
    http.wsgi(app)(given, None)
    return found[0]


@pytest.mark.parametrize("ask", [by_asgi, by_wsgi])
def test_services_tell_each_other(ask: Callable[[dict[str, str]], http.Received]) -> None:
    found = ask(http.headers(fence=Held(5), revision=88))
    assert found.grant is not None
    assert (found.grant.fence, found.grant.token, found.revision) == ((17, 5), 5, 88)
    assert ask({}) == http.Received(None, 0)
    for wrong in ("", "5", "1:2:3", "1:-2", "x:y"):
        assert ask({http.FENCE: wrong, http.REVISION: "no"}) == http.Received(NOBODYS, 0)
    with pytest.raises(folkmoot.UsageError, match="no request"):
        http.received()


def test_a_task_does_not_keep_the_grant_of_a_request_that_has_ended() -> None:
    """Reproduces a worker that did a stale caller's job under the fence of an earlier request."""
    contexts = []

    def app(environ: Any, start_response: Any) -> list[bytes]:
        contexts.append(copy_context())
        return [environ["body"]]

    async def async_app(*_: Any) -> None:
        contexts.append(copy_context())

    asyncio.run(_call(http.asgi(async_app), {"type": "http"}))
    http.wsgi(app)({"body": b""}, None).close()  # type: ignore[attr-defined]
    with pytest.raises(KeyError):
        http.wsgi(app)({}, None)
    for context in contexts:
        with pytest.raises(folkmoot.UsageError, match="no request"):
            context.run(http.received)


def test_the_lifespan_of_an_application_is_no_request() -> None:
    async def app(*_: Any) -> None:
        http.received()

    asyncio.run(_call(http.asgi(app), {"type": "websocket"}))
    with pytest.raises(folkmoot.UsageError, match="no request"):
        asyncio.run(_call(http.asgi(app), {"type": "lifespan"}))


def test_conflicting_fence_headers_count_as_no_grant() -> None:
    assert by_asgi({http.FENCE: "1:2", http.FENCE.upper(): "1:3"}).grant == NOBODYS


def test_the_highest_of_several_revision_headers_applies() -> None:
    assert by_asgi({http.REVISION: "10", http.REVISION.upper(): "9"}).revision == 10
    assert by_wsgi({http.REVISION: "9, 10"}).revision == 10


async def _refused() -> None:
    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.Fenced):
            await cluster.map("m").set("k", 1, fence=NOBODYS)


def test_a_wsgi_application_that_yields_knows_its_request() -> None:
    def app(environ: Any, start_response: Any) -> Iterator[bytes]:
        yield str(http.received().revision).encode()
        yield str(http.received().revision).encode()

    assert list(http.wsgi(app)({"HTTP_FOLKMOOT_REVISION": "7"}, None)) == [b"7", b"7"]


@pytest.mark.parametrize("is_streamed", [False, True])
def test_a_context_variable_of_one_wsgi_request_does_not_reach_the_next(is_streamed: bool) -> None:
    tenant = ContextVar("tenant", default=b"public")

    def view(environ: Any, start_response: Any) -> list[bytes]:
        if "tenant" in environ:
            tenant.set(environ["tenant"])
        return [tenant.get()]

    def streamed(environ: Any, start_response: Any) -> Iterator[bytes]:
        yield from view(environ, start_response)

    app = http.wsgi(streamed if is_streamed else view)
    for environ, expected in ({"tenant": b"acme"}, b"acme"), ({}, b"public"):
        with closing(app(environ, None)) as body:
            assert list(body) == [expected]


def test_numbers_of_thousands_of_digits_are_headers_that_cannot_be_read() -> None:
    found = http._read("1:" + "9" * 5000, "9" * 5000)
    assert found.grant is not None
    assert (found.grant.fence, found.revision) == ((0, 0), 0)


def test_other_headers_may_hold_anything() -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        assert http.received() == http.Received()

    headers = [(b"x-name", "Müller".encode("latin-1"))]
    asyncio.run(_call(http.asgi(app), {"type": "http", "headers": headers}))


def test_a_fence_that_cannot_be_read_lets_nothing_pass() -> None:
    asyncio.run(_refused())
