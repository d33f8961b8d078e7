"""The connections to all proxies. Only a contended request has one to itself."""

import asyncio
import contextlib
import contextvars
import logging
import math
import os
import random
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from typing import Any, NamedTuple

import redis
from redis.asyncio import ConnectionPool
from redis.asyncio.connection import AbstractConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError

from ._address import parse_address
from ._clock import now
from ._line import Line, Unsent, Words
from ._loop import Loop
from ._threads import DONE, Outcome

TIMEOUT = 2.0
"""Seconds after which a proxy counts as silent."""
RETRY_DELAY = 0.1
LOG_INTERVAL = 10.0
IDLE_CONNECTIONS = 4
TRIM_DELAY = 1.0
"""Seconds for which further idle connections are kept, so that a busy key does not reconnect for each request."""
MAX_BYPASSES = 100
BYPASS_PAUSE = 5.0
"""Seconds for which a lane is not bypassed after a bypass has failed to connect."""
TRIAL_PAUSE = 1.0
"""Minimum seconds between a lane's trials. If the whole set is down, every connection is refused."""

log = logging.getLogger("redlock_proxy")

# CLIENT SETINFO would be relayed, and locks must not depend on the upstream.
try:
    from redis.driver_info import DriverInfo

    NO_CLIENT_INFO: dict[str, Any] = {"driver_info": DriverInfo(name="", lib_version="")}
except ImportError:  # Before redis-py 7.2.
    NO_CLIENT_INFO = {"lib_name": None, "lib_version": None}


def is_transient(error: redis.RedisError) -> bool:
    """Whether a retry may succeed."""
    if isinstance(error, redis.ResponseError):
        return any(sign in str(error) for sign in ("NOQUORUM", "UPSTREAMDOWN", "shutting down", "max number"))
    return not isinstance(error, AuthenticationError | redis.DataError)


def is_draining(error: object) -> bool:
    return isinstance(error, redis.ResponseError) and "shutting down" in str(error)


def is_cut_off(error: object) -> bool:
    """Whether too few primaries have answered the proxy. A set that is busy or new is so for every proxy."""
    return isinstance(error, redis.ResponseError) and bool(re.match(r"NOQUORUM \d", str(error)))


def is_unknown(reply: object) -> bool:
    """Whether RINSPECT has found no quorum, which it reports without an error."""
    return isinstance(reply, list) and reply[:2] == ["state", "unknown"]


class Claim(NamedTuple):
    """The keys of a command, and its owner or token."""

    keys: tuple[str, ...]
    holder: str


NO_CLAIM = Claim((), "")


class Route(NamedTuple):
    """Sends one command on a lane, or past it."""

    send: Callable[[float, Callable[[], Words]], Awaitable[Any]]


class Lane:
    """A shared connection.

    The proxy runs a connection's commands for one key in turn. So while another holder's command for one of its keys
    is in flight, a command bypasses the lane on a connection of its own.

    The address may be a balancer's, where a new connection reaches another proxy. So a connection to a proxy that
    drains is replaced. One to a proxy that is cut off is replaced *on trial*: the first outcome on the new connection
    decides which of the two stays. If the whole set is down, the previous one may be the only one that can be had.
    """

    def __init__(self, proxy: "Proxy") -> None:
        self._proxy = proxy
        self._line = Line(proxy.connect)
        self._previous: Line | None = None
        """The connection to return to, during a trial."""
        self._next_trial = now()
        self._holders: dict[str, str] = {}
        self._bypasses = 0
        self._paused_until = now()

    @contextlib.contextmanager
    def line_for(self, claim: Claim) -> Iterator[Route]:
        keys = [str(key) for key in claim.keys]
        has_rival = any(self._holders.get(key, claim.holder) != claim.holder for key in keys)
        if has_rival and self._bypasses < MAX_BYPASSES and now() >= self._paused_until:
            self._bypasses += 1
            try:
                yield Route(self._bypass)
            finally:
                self._bypasses -= 1
            return

        self._holders.update(dict.fromkeys(keys, claim.holder))
        try:
            yield Route(self._send)
        finally:
            for key in keys:
                if self._holders.get(key) == claim.holder:
                    del self._holders[key]

    async def _bypass(self, limit: float, words: Callable[[], Words]) -> Any:
        try:
            with self._proxy.own_line(self._proxy.connect) as line:
                return await line.send(limit, words, connect_limit=TIMEOUT)
        except Unsent as unsent:
            if isinstance(unsent.error, redis.DataError):
                raise
        except redis.ConnectionError as error:
            # Without a handshake, a proxy at its limit refuses the command, or seems only to close the connection.
            # The command is then in doubt, but its retry must use the lane.
            if "max number of clients" not in str(error):
                self._paused_until = now() + BYPASS_PAUSE
                raise

        # The shared connection may still work, as while the name server is down.
        self._paused_until = now() + BYPASS_PAUSE
        return await self._send(limit, words)

    async def _send(self, limit: float, words: Callable[[], Words]) -> Any:
        line = self._line
        try:
            reply = await line.send(limit, words, connect_limit=TIMEOUT if self._previous else math.inf)
        except (Unsent, redis.RedisError) as error:
            if line is self._line:
                self._on_failure(error)
            raise
        if line is self._line and is_unknown(reply):
            self._on_failure(reply)
        elif line is self._line and self._previous:
            self._end_trial(winner=line, loser=self._previous)
        return reply

    def _on_failure(self, outcome: object) -> None:
        if self._previous:
            self._end_trial(winner=self._previous, loser=self._line)
        elif is_draining(outcome):
            self._line.retire()
            self._line = Line(self._proxy.connect)
        elif (is_cut_off(outcome) or is_unknown(outcome)) and now() >= self._next_trial:
            self._previous, self._line = self._line, Line(self._proxy.connect)

    def _end_trial(self, winner: Line, loser: Line) -> None:
        loser.retire()
        self._line, self._previous = winner, None
        self._next_trial = now() + TRIAL_PAUSE


class Proxy:
    def __init__(self, url: str, options: dict[str, Any]) -> None:
        fixed = {"protocol": 2, "decode_responses": True, "retry": Retry(NoBackoff(), 0), "socket_timeout": None}
        settings = {**options, **parse_address(url), **NO_CLIENT_INFO, **fixed}
        self.name = settings.get("path") or f"{settings.get('host', 'localhost')}:{settings.get('port', 6379)}"
        self._factory = ConnectionPool(**settings)
        self._tls: Any = None
        self._logged_at = now() - LOG_INTERVAL
        # Replies come in order. So renewals do not queue behind new locks, nor behind the retries that may take long.
        self.taking, self.keeping, self.retrying = (Lane(self) for _ in range(3))
        self._idle: list[Line] = []
        self._is_trim_due = False
        self._next_purge = now()
        # A crowd of waiters must not keep the loop busy with handshakes.
        self._handshakes = asyncio.Semaphore(4)

    @contextlib.contextmanager
    def own_line(self, connect: Callable[[], Awaitable[AbstractConnection]]) -> Iterator[Line]:
        """Lends a connection to one request, and closes it unless that succeeds."""
        line = self._idle.pop() if self._idle else Line(connect)
        try:
            yield line
            self._idle.insert(0, line)
        except BaseException:
            line.close()
            raise
        if len(self._idle) > IDLE_CONNECTIONS and not self._is_trim_due:
            self._is_trim_due = True
            asyncio.get_running_loop().call_later(TRIM_DELAY, self._trim, context=contextvars.Context())

    def _trim(self) -> None:
        self._is_trim_due = False
        while len(self._idle) > IDLE_CONNECTIONS:
            self._idle.pop().close()

    def purge(self) -> None:
        """Closes the idle connections after a refusal, since they may lead to the same proxy."""
        if now() >= self._next_purge:
            self._next_purge = now() + TRIAL_PAUSE
            while self._idle:
                self._idle.pop().close()

    def report(self, error: redis.RedisError) -> None:
        if is_transient(error) and now() >= self._logged_at + LOG_INTERVAL:
            self._logged_at = now()
            log.warning("a request to the proxy at %s has failed, and is retried: %s", self.name, error)

    async def connect_in_turn(self) -> AbstractConnection:
        async with self._handshakes:
            return await self.connect()

    async def connect(self) -> AbstractConnection:
        connection: Any = self._factory.make_connection()  # type: ignore[no-untyped-call]
        # Loading the certificates costs far more than a handshake. They are read again after a failure.
        if hasattr(connection, "ssl_context"):
            self._tls = connection.ssl_context = self._tls or connection.ssl_context
        try:
            await connection.connect()
        except BaseException:
            self._tls = None
            await connection.disconnect(nowait=True)
            raise
        return connection  # type: ignore[no-any-return]


class Proxies:
    def __init__(self, urls: Sequence[str], options: dict[str, Any]) -> None:
        self._all = [Proxy(url, options) for url in urls]
        self.count = len(urls)
        self.current = 0
        """The index of the proxy that has answered last."""
        self.process = os.getpid()
        self.is_closed = False
        self.is_abandoned = False
        # The loop would keep the caller's context alive, which may refer to the client.
        self.loop = contextvars.Context().run(Loop)
        self.terms: set[asyncio.Task[None]] = set()
        self._cleanups: set[asyncio.Task[object]] = set()

    def __getitem__(self, index: int) -> Proxy:
        return self._all[index % self.count]

    async def send(self, index: int, line: Line | Route, limit: float, words: Callable[[], Words]) -> Any:
        """Sends a command on a line to the proxy `index`. Raises Unsent or a RedisError."""
        try:
            reply = await line.send(limit, words)
        except (Unsent, redis.RedisError) as error:
            self[index].report(error.error if isinstance(error, Unsent) else error)
            if is_draining(error) or is_cut_off(error):
                self[index].purge()
            raise
        self.current = (index + 1 if is_unknown(reply) else index) % self.count
        return reply

    async def ask(self, *words: str | int, claim: Claim = NO_CLAIM, on_doubt: Callable[[], None] = lambda: None) -> Any:
        """Tries each proxy, and the first again, in case its connection was stale.

        Calls `on_doubt` after each failure of a request that may have had its effect.
        """
        first = self.current
        for index in range(first, first + self.count + 1):
            try:
                with self[index].keeping.line_for(claim) as line:
                    return await self.send(index, line, TIMEOUT, lambda: words)
            except Unsent as unsent:
                error = unsent.error
            except redis.RedisError as failed:
                error = failed
                on_doubt()
            if not is_transient(error):
                break
        raise error

    def pass_over(self, index: int) -> None:
        """Starts further requests at the next proxy, since a short wait may end before it has tried them all."""
        if self.current == index:
            self.current = (index + 1) % self.count

    def backoff(self, failures: int) -> int:
        """Returns a factor for delays and timeouts. Without it, reconnects would keep a slow proxy too busy."""
        return 1 << min(failures // self.count, 3)

    async def pause(self, failures: int) -> None:
        await asyncio.sleep(RETRY_DELAY * self.backoff(failures) * random.uniform(1, 2))

    def clean_up(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Runs `work` in the background. Closing the client waits for it."""
        task = asyncio.create_task(work)
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)
        return task

    def start_flush(self) -> Outcome[None]:
        """Runs `_flush` from another thread. An abandoned client may be closing meanwhile."""
        flushed: Outcome[None] = Outcome()

        def start() -> None:
            asyncio.create_task(self._flush()).add_done_callback(lambda _: flushed.set(None))

        return flushed if self.call(start) else DONE

    async def _flush(self) -> None:
        """Gives the releases in the background a last chance."""
        deadline = now() + TIMEOUT
        while self._cleanups and now() < deadline:
            await asyncio.wait(self._cleanups, timeout=deadline - now())

    def call(self, work: Callable[[], object]) -> bool:
        """Runs `work` on the loop. Returns False if the client is closed: then it may never run."""
        if not self.is_closed:
            with contextlib.suppress(RuntimeError):  # Another thread has just closed the loop.
                self.loop.call_soon_threadsafe(work)
        return not self.is_closed

    def close(self) -> None:
        self.is_closed = True
        self.loop.submit(self._disconnect()).result()
        self.loop.end()

    def abandon(self, on_closed: Callable[["Proxies"], None]) -> None:
        """Closes after the last cleanup. It neither blocks nor takes a mutex, since the garbage collector calls it."""

        async def close_when_idle() -> None:
            while self._cleanups:
                await asyncio.wait(self._cleanups)
            self.is_closed = True
            # Work that `call` has already accepted starts first.
            await asyncio.sleep(0)
            await self._disconnect()
            on_closed(self)
            self.loop.stop()

        self.is_abandoned = True
        self.call(lambda: self.loop.create_task(close_when_idle()))

    async def _disconnect(self) -> None:
        for term in self.terms:
            term.cancel()
        await asyncio.gather(*self.terms, return_exceptions=True)
        await self._flush()
        # A task that is cancelled may start a cleanup.
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
