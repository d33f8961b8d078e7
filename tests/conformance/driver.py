"""Takes and releases locks with the Python package, as its input says."""

import asyncio
import os
import sys
from typing import Any

from redlock_proxy import Client, Term

locks = Client(*os.environ["PROXIES"].split(","))
MODES: dict[str, dict[str, Any]] = {
    "exclusive": {},
    "once": {"wait": 0},
    "shared": {"shared": True},
    "permits": {"permits": 2},
    "watch": {},
}
terms: dict[str, Term] = {}


async def hold(job: str, given: asyncio.Event, key: str, ttl: str, mode: str, patience: str) -> None:
    try:
        lock = locks.lock(key, ttl=int(ttl) / 1000, **MODES[mode])
        async with asyncio.timeout(int(patience) / 1000) as limit, lock as term:
            limit.reschedule(None)
            terms[job] = term
            print(job, "held", flush=True)
            ends = [asyncio.ensure_future(given.wait()), asyncio.ensure_future(term.lost())]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for end in ends:
                end.cancel()
            if mode == "watch" and not given.is_set():
                print(job, "lost", flush=True)
                await given.wait()
        print(job, "released", flush=True)
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001, since the test judges it
        print(job, "failed", repr(error), error, error.__cause__, flush=True)


async def observe(job: str, key: str) -> None:
    async for leader in locks.observe_async(key):
        print(job, leader or "none", flush=True)


async def main() -> None:
    jobs: dict[str, tuple[asyncio.Task[None], asyncio.Event]] = {}
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        match line.decode().split():
            case ["take", job, *words]:
                given = asyncio.Event()
                jobs[job] = asyncio.create_task(hold(job, given, *words)), given
            case ["give", job]:
                jobs[job][1].set()
            case ["cancel", job]:
                jobs[job][0].cancel()
            case ["leader", job, key]:
                (leader,) = await asyncio.gather(locks.leader_async(key), return_exceptions=True)
                print(job, leader, flush=True)
            case ["observe", job, key]:
                jobs[job] = asyncio.create_task(observe(job, key)), asyncio.Event()
            case ["validity", job]:
                print(job, int(terms[job].validity * 1000), flush=True)
            case ["count", job]:
                assert locks._lease
                print(job, len(asyncio.all_tasks()) + len(asyncio.all_tasks(locks._lease.proxies.loop)), flush=True)


asyncio.run(main())
