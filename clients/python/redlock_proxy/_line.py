"""One pipelined connection to a proxy."""

import asyncio
import contextvars
import math
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

import redis
from redis.asyncio.connection import AbstractConnection

Words = tuple[str | int, ...]

TIMEOUT = 2.0
"""Seconds after which a proxy counts as silent."""


class Unsent(Exception):
    """The request could not be encoded, or the proxy could not be reached, so it has had no effect."""

    def __init__(self, error: redis.RedisError) -> None:
        self.error = error


def as_redis_error(error: Exception, limit: float) -> redis.RedisError:
    if isinstance(error, redis.RedisError):
        return error
    if isinstance(error, TimeoutError):
        return redis.TimeoutError(f"no reply from the proxy within {limit:.1f} s")
    return redis.ConnectionError(str(error))


class Line:
    """Connects on demand. A reply that is overdue fails all requests in flight, and closes the connection."""

    def __init__(self, connect: Callable[[], Awaitable[AbstractConnection]]) -> None:
        self._connect = connect
        self._serving: asyncio.Task[None] | None = None
        self._queued: list[tuple[Callable[[], Words], float, asyncio.Future[Any]]] = []
        self._in_flight: deque[tuple[float, asyncio.Future[Any]]] = deque()
        self._has_queued = asyncio.Event()
        self._is_retired = False

    @property
    def is_open(self) -> bool:
        return self._serving is not None

    def send(self, limit: float, words: Callable[[], Words], connect_limit: float = math.inf) -> asyncio.Future[Any]:
        """Returns the reply, which may take `limit` seconds after the one before. `words` is called when it is sent."""
        reply = asyncio.get_running_loop().create_future()
        self._queued.append((words, limit, reply))
        self._has_queued.set()
        if self._serving is None:
            # The connection outlives this request, whose context may refer to the client.
            self._serving = asyncio.create_task(self._serve(min(limit, connect_limit)), context=contextvars.Context())
        return reply

    def close(self) -> None:
        """Closes the connection, which cancels a wait at the proxy."""
        if self._serving:
            self._serving.cancel()
        self._fail(redis.ConnectionError("the connection was closed"))

    def retire(self) -> None:
        """Closes the connection once its requests have their replies."""
        self._is_retired = True
        self._close_if_done()

    def _close_if_done(self) -> None:
        if self._is_retired and not self._queued and not self._in_flight:
            self.close()

    async def _serve(self, limit: float) -> None:
        connection, writing = None, None
        try:
            async with asyncio.timeout(limit):
                connection = await self._connect()
            async with asyncio.timeout(None) as overdue:
                writing = asyncio.create_task(self._write(connection, overdue))
                # It also reads while idle, to notice that the proxy has closed the connection.
                while True:
                    await self._read(connection)
                    self._set_deadline(overdue)
                    self._close_if_done()
        except Exception as error:  # noqa: BLE001, since the requests fail with it
            self._fail(as_redis_error(error, self._in_flight[0][0] if self._in_flight else limit))
        finally:
            if writing:
                writing.cancel()
            if connection:
                await connection.disconnect(nowait=True)

    def _set_deadline(self, overdue: asyncio.Timeout) -> None:
        if not overdue.expired():
            overdue.reschedule(asyncio.get_running_loop().time() + self._in_flight[0][0] if self._in_flight else None)

    async def _write(self, connection: AbstractConnection, overdue: asyncio.Timeout) -> None:
        try:
            while await self._has_queued.wait():
                self._has_queued.clear()
                if not (commands := self._pack_queued(connection)):
                    self._close_if_done()
                    continue
                if overdue.when() is None:
                    self._set_deadline(overdue)
                # redis-py would reconnect, and the replies would no longer match.
                if not connection.is_connected:
                    raise redis.ConnectionError("the connection was closed")
                await connection.send_packed_command(commands, check_health=False)
        except redis.RedisError as error:
            if self._serving:
                self._serving.cancel()
            self._fail(error)

    def _pack_queued(self, connection: AbstractConnection) -> bytes:
        """Puts the queued requests in flight. One that cannot be encoded fails alone."""
        batch, self._queued = [each for each in self._queued if not each[2].done()], []
        chunks: list[bytes] = []
        for words, limit, reply in batch:
            try:
                chunks += connection.pack_command(*words())
            except Exception as error:  # noqa: BLE001, since the request fails with it
                reply.set_exception(Unsent(error) if isinstance(error, redis.RedisError) else error)
            else:
                self._in_flight.append((limit, reply))
        return b"".join(chunks)

    async def _read(self, connection: AbstractConnection) -> None:
        try:
            # An error inside the parser would leave the rest of the reply unread.
            raw = await connection.read_response(disable_decoding=True, disconnect_on_error=False)
            decode: Callable[[Any], Any] = connection.encoder.decode
            outcome: Any = list(map(decode, raw)) if isinstance(raw, list) else decode(raw)
        except UnicodeError as error:
            outcome = redis.InvalidResponse(str(error))
        except redis.ResponseError as error:
            outcome = error
        if not self._in_flight:
            raise redis.ConnectionError(f"the proxy has ended the connection: {outcome}")
        _, reply = self._in_flight.popleft()
        if not reply.done():
            (reply.set_exception if isinstance(outcome, Exception) else reply.set_result)(outcome)

    def _fail(self, error: redis.RedisError) -> None:
        failed: list[tuple[asyncio.Future[Any], Exception]] = [(reply, error) for _, reply in self._in_flight]
        failed += [(reply, Unsent(error)) for _, _, reply in self._queued]
        self._serving, self._queued, self._in_flight = None, [], deque()
        for reply, outcome in failed:
            if not reply.done():
                reply.set_exception(outcome)
