"""Leads with the Python package: in a thread, or with the argument `asyncio` in a task."""

import asyncio
import os
import sys
import threading
import time

from redlock_proxy import Client, Term

KEY = os.environ["KEY"]
locks = Client(*os.environ["PROXIES"].split(","))
campaign = locks.campaign(KEY, "me", ttl=15)


def step(term: Term) -> None:
    began = time.time_ns() // 1_000_000
    term.check()
    print(began, flush=True)


def lead() -> None:
    with campaign as term:
        step(term)
        for _ in range(int(os.environ["WAITERS"])):
            threading.Thread(target=locks.lock(KEY).__enter__, daemon=True).start()
        time.sleep(int(os.environ["BLOCK_S"]))
        while not term.wait_lost(0.2):
            step(term)


async def lead_async() -> None:
    async with campaign as term, asyncio.TaskGroup() as waiters:
        step(term)
        for _ in range(int(os.environ["WAITERS"])):
            waiters.create_task(locks.lock(KEY).__aenter__())
        time.sleep(int(os.environ["BLOCK_S"]))
        while True:
            step(term)
            await asyncio.sleep(0.2)


if sys.argv[1:] == ["asyncio"]:
    asyncio.run(lead_async())
else:
    lead()
