"""Takes and releases locks with the Python package, as its input says."""

import asyncio
import os
import sys
from typing import Any

from redlock_proxy import Client, Lock, Term

locks = Client(*os.environ["PROXIES"].split(","))
MODES: dict[str, dict[str, Any]] = {
    "exclusive": {},
    "once": {"wait": 0},
    "fenced": {"fence": True},
    "shared": {"shared": True},
    "permits": {"permits": 2},
    "watch": {},
}
terms: dict[str, Term] = {}


def describe(keys: str, ttl: str, mode: str, limit: str = "0", token: str | None = None) -> Lock:
    # The previous release's package lacks the option.
    options: dict[str, Any] = {"ttl": int(ttl) / 1000} | ({"hold_at_most": int(limit) / 1000} if int(limit) else {})
    if token is not None:
        return locks.resume(*keys.split(","), token=token.replace("|", "\n"), **options)
    lock: Lock = locks.lock(*keys.split(","), **options, **MODES[mode])
    return lock


async def hold(job: str, given: asyncio.Event, keys: str, ttl: str, mode: str, patience: str, *rest: str) -> None:
    try:
        lock = describe(keys, ttl, mode, *rest)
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
            case ["detach", job]:
                print(job, "detached", terms[job].owner, terms[job].detach().replace("\n", "|"), flush=True)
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
