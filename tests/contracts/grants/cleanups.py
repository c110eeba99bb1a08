"""What a holder's cleanup does around its last write. Each takes a `Holder`, and that write."""

import threading

import anyio

from tests.contracts.grants.runtimes import drive


async def only_write(_, write):
    await write()


async def take_lock(h, write):
    await h.runtime.within(h.cluster.lock(f"{h.name}/cleanup"), write)


async def take_locks_in_task(h, write):
    async def work():
        await take_lock(h, lambda _: anyio.sleep(0.01))
        await take_lock(h, write)

    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def pass_mutex_to_thread(h, write):
    def work():
        mutex.grant.check()
        drive(write())
        mutex.release()

    mutex, worker = h.cluster.mutex(f"{h.name}/cleanup"), threading.Thread(target=work, daemon=True)
    mutex.acquire()
    try:
        worker.start()
    except RuntimeError:  # Python 3.12 starts no thread at exit
        work()
    else:
        worker.join()


async def wait_on_condition(h, write):
    with (condition := threading.Condition(h.cluster.mutex(f"{h.name}/cleanup"))):
        condition.wait(0.01)
        await write()


CLEANUPS = {
    "write": only_write,
    "unshielded": only_write,
    "lock": take_lock,
    "task": take_locks_in_task,
    "thread": pass_mutex_to_thread,
    "condition": wait_on_condition,
}
