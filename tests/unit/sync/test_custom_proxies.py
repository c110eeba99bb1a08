"""Proxy classes of custom primitives in the blocking API."""

import contextlib
import pickle  # noqa: TID251 - as a process pool does
import queue

import pytest

import folkmoot
import folkmoot.sync
from folkmoot import kit
from tests.support.polling import wait_until
from tests.unit.sync import typed_proxy


class BoardMachine(kit.WatchedMachine):
    type_name = "test.board"
    can_be_tried = True
    best = 0

    @kit.command
    def submit(self, context: kit.Context, score: int) -> int:
        context.accept()
        self.best = max(self.best, score)
        self.tell(context, "submitted", score)
        return self.best

    @kit.query
    def get(self, context: kit.QueryContext) -> int:
        return self.best

    def state(self):
        return self.best

    def load(self, data):
        self.best = data

    def is_empty(self):
        return not self.best


class Board(kit.Proxy):
    def __init__(self, resource, bonus=0):
        super().__init__(resource)
        self.bonus = bonus

    async def submit(self, score, **options):
        return await self._write(BoardMachine.submit, score + self.bonus, **options)

    def submit_directly(self, score):
        return self._write(BoardMachine.submit, score)

    async def get(self):
        return (await self._read(BoardMachine.get))[0]

    def watch(self):
        return self._watch(BoardMachine.get, {"submitted": lambda score, _: score})

    async def scores(self):
        async with self.watch() as changes:
            yield await self.get()
            async for score in changes:
                yield score


class MemoryMachine(kit.SharedMachine):
    type_name = "test.memory"

    def __init__(self, config):
        super().__init__(config, size=10)

    @kit.command
    def reserve(
        self, context: kit.Context, request: kit.Request, timeout_ms: int | None, mb: int
    ) -> int:
        return self.claim(context, request, timeout_ms, mb)


class Memory(kit.Shared, kit.Entered):
    _words = kit.held_words("memory", is_exclusive=False)
    _waits_by = ("acquire",)

    def hold(self, mb=1, *, lease=None):
        return self._hold(MemoryMachine.reserve, None, mb, part=mb, lease=lease)

    @kit.acquires
    async def acquire(self, mb=1, *, timeout=None):
        return await self._obtain(MemoryMachine.reserve, timeout, mb, part=mb)

    @contextlib.asynccontextmanager
    async def everything(self):
        async with self.hold(10) as held:
            yield held.token


MACHINES = [BoardMachine, MemoryMachine]


@pytest.fixture
def cluster():
    with folkmoot.sync.open("memory://", machines=MACHINES) as cluster:
        yield cluster


def test_methods_block_and_attributes_are_visible(cluster):
    board = Board(cluster.resource(BoardMachine, "b"), bonus=1)
    assert (board.submit(2), board.submit_directly(5), board.get()) == (3, 5, 5)
    assert (board.bonus, board.name, repr(board)) == (1, "b", "<Board 'b'>")
    with cluster.lock("l") as held, cluster.transaction() as t:
        outcome = t.do(board.submit, 8, fence=held)
    assert outcome.value == 9
    with pytest.raises(folkmoot.Fenced):
        board.submit(20, fence=held)
    with pytest.raises(AttributeError, match="nothing"):
        board.nothing()


def test_a_constructor_can_take_the_cluster(cluster):
    class Named(Board):
        def __init__(self, cluster, name):
            super().__init__(cluster.resource(BoardMachine, name))

    assert Named(cluster, "b").submit(4) == 4


def test_watches_and_async_generators_become_iterators(cluster):
    board = Board(cluster.resource(BoardMachine, "b"))
    with board.watch() as changes, contextlib.closing(board.scores()) as scores:
        assert next(scores) == 0
        board.submit(3)
        assert (changes.get(timeout=5), next(scores)) == (3, 3)
    # The generator's watch ends too.
    wait_until(lambda: not cluster.session().cluster.client.requests.all(), 10)


def test_grants_are_those_of_threads(cluster):
    memory, events = Memory(cluster.resource(MemoryMachine, "m")), queue.Queue()
    with memory.on_change(events.put), memory, memory.hold(3) as held:
        assert isinstance(held, folkmoot.sync.Grant)
        assert memory.describe().held == 4
        assert events.get(timeout=5).holders
    memory.extend(memory.acquire(2), 60)
    memory.release()
    memory.release(cluster.wait_any(memory)[1])
    with cluster.lease(60) as lease:
        memory.hold(5, lease=lease).obtain()
        assert memory.describe().holders[0].session == lease.number
    assert memory.describe().held == 0
    with pytest.raises(folkmoot.GrantLost), memory.hold() as held:  # noqa: PT012
        memory.evict(held.token)
        assert held.lost.wait(5)


def test_an_async_context_manager_becomes_a_blocking_one(cluster):
    memory = Memory(cluster.resource(MemoryMachine, "m"))
    with memory.everything() as token:
        assert memory.describe().holders[0].token == token
    with pytest.raises(ZeroDivisionError), memory.everything():
        raise ZeroDivisionError
    assert memory.describe().held == 0
    with pytest.raises(folkmoot.GrantLost), memory.everything() as token:
        memory.evict(token)


@pytest.mark.folkmoot(machines=MACHINES)
def test_custom_proxies_and_handles_are_pickled(folkmoot_app_cluster):
    url = "folkmoot://127.0.0.1:1"  # the fixture redirects it
    handle = folkmoot.sync.open(url).resource(BoardMachine, "b")
    board, handle = pickle.loads(pickle.dumps((Board(handle, 1), handle)))
    assert (board.submit(1), handle.query(BoardMachine.get)[0]) == (2, 2)
    board = pickle.loads(pickle.dumps(Board(folkmoot.open(url).resource(BoardMachine, "b"), 1)))
    assert (type(board), board.name, board.bonus) == (Board, "b", 1)


def test_typed_calls_return_what_they_declare():
    typed_proxy.main()


def test_blocking_rejects_wrong_arguments(cluster):
    resource = cluster.resource(BoardMachine, "b")
    with pytest.raises(folkmoot.UsageError, match="pass a subclass of kit"):
        folkmoot.sync.Blocking(BoardMachine, resource)
    with pytest.raises(folkmoot.UsageError, match="pass a resource or cluster"):
        folkmoot.sync.Blocking(Board, "b")
    for method in (BoardMachine.submit, "submit", Board._write):
        with pytest.raises(folkmoot.UsageError, match="pass a public method of Board"):
            folkmoot.sync.Blocking(Board, resource).call(method, 1)
