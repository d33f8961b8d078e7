"""For FastAPI, which runs the halves of a `def` dependency on any threads of a pool."""

import asyncio
from collections.abc import AsyncIterator, Iterator

from counter import increment, locks
from fastapi import Depends, FastAPI

app = FastAPI()
shared_by_all = locks.lock("fastapi")


def on_threads() -> Iterator[None]:
    with shared_by_all:
        yield


async def on_the_loop() -> AsyncIterator[None]:
    async with locks.lock("fastapi"):
        yield


@app.get("/0", dependencies=[Depends(on_threads)])
async def with_threads() -> None:
    await asyncio.to_thread(increment, "fastapi")


@app.get("/1", dependencies=[Depends(on_the_loop)])
async def with_tasks() -> None:
    async with locks.lock("fastapi"):
        await asyncio.to_thread(increment, "fastapi")
