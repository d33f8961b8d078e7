"""Connections to the proxies, on an event loop of their own, which the application cannot block."""

import asyncio
import os
import threading
from collections.abc import Coroutine, Sequence
from concurrent.futures import Future
from typing import Any, TypeVar

from redis import RedisError
from redis import TimeoutError as RedisTimeoutError
from redis.asyncio import ConnectionPool, Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, ResponseError

T = TypeVar("T")

TIMEOUT = 2.0
"""Seconds after which a proxy counts as silent."""
RETRY_DELAY = 0.1


def is_transient(error: RedisError) -> bool:
    """Whether a retry may succeed."""
    if isinstance(error, ResponseError):
        return any(sign in str(error) for sign in ("NOQUORUM", "UPSTREAMDOWN", "shutting down"))
    return not isinstance(error, AuthenticationError)


class Proxies:
    """The pools have no limit, and waiters have their own, so that no renewal waits for a connection."""

    def __init__(self, urls: Sequence[str], options: dict[str, Any]) -> None:
        options = options | {"protocol": 2, "decode_responses": True, "max_connections": 2**31}
        options |= {"retry": Retry(NoBackoff(), 0), "socket_timeout": None}
        self.waiting, self.holding = (
            [Redis.from_pool(ConnectionPool.from_url(url, **options)) for url in urls] for _ in range(2)
        )
        self.current = 0
        self.process = os.getpid()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="redlock-proxy", daemon=True)
        self._thread.start()

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    async def send(self, clients: list[Redis], index: int, timeout: float, *words: str | int) -> Any:
        """Sends a command to one proxy. A timeout closes the connection, which cancels a wait."""
        try:
            async with asyncio.timeout(timeout):
                reply = await clients[index % len(clients)].execute_command(*words)  # type: ignore[no-untyped-call]
        except TimeoutError:
            raise RedisTimeoutError(f"no reply from the proxy within {timeout:g} s") from None
        except OSError as error:
            raise RedisError(str(error)) from error
        self.current = index % len(clients)
        return reply

    async def ask(self, *words: str | int) -> Any:
        """Tries each proxy, and the first again, in case its connection was stale."""
        first = self.current
        for index in range(first, first + len(self.holding)):
            try:
                return await self.send(self.holding, index, TIMEOUT, *words)
            except RedisError as error:
                if not is_transient(error):
                    raise
        return await self.send(self.holding, first, TIMEOUT, *words)

    def close(self) -> None:
        self.submit(self._disconnect()).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _disconnect(self) -> None:
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for client in self.waiting + self.holding:
            await client.aclose()
