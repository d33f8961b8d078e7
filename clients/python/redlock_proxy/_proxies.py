"""The connections to all proxies. docs/clients.md has the rule for their use."""

import asyncio
import contextlib
import contextvars
import copy
import functools
import logging
import math
import os
import random
import re
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, NamedTuple

import redis
from redis.asyncio import ConnectionPool
from redis.asyncio.connection import AbstractConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError

from ._address import parse_address
from ._clock import now
from ._crowd import Crowd
from ._line import TIMEOUT, Line, Unsent, Words
from ._loop import Loop
from ._spares import Spares
from ._threads import DONE, Outcome

RETRY_DELAY = 0.1
LOG_INTERVAL = 10.0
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


def cause_of(error: Unsent | redis.RedisError) -> redis.RedisError:
    return error.error if isinstance(error, Unsent) else error


def is_disconnect(error: object) -> bool:
    return isinstance(error, redis.ConnectionError | redis.TimeoutError)


def is_proxy_failure(error: object) -> bool:
    """Whether the cause may be one proxy, rather than the request or the set."""
    return is_disconnect(error) or is_draining(error) or is_cut_off(error)


def is_unknown(reply: object) -> bool:
    """Whether RINSPECT has found no quorum, which it reports without an error."""
    return isinstance(reply, list) and reply[:2] == ["state", "unknown"]


class Claim(NamedTuple):
    """The keys of a command, and its owner or token."""

    keys: tuple[str, ...]
    holder: str


NO_CLAIM = Claim((), "")


Send = Callable[[float, Callable[[], Words]], Awaitable[Any]]
"""Sends one command, as `Line.send` does."""


class Lane:
    """A shared connection, on which the requests for one key form a `Crowd`.

    The address may be a balancer's, where a new connection reaches another proxy. So a connection to a proxy that
    drains is replaced. One to a proxy that is cut off is replaced *on trial*: the first outcome on the new connection
    decides which of the two stays. If the whole set is down, the previous one may be the only one that can be had.
    """

    def __init__(self, proxy: Proxy) -> None:
        self._proxy = proxy
        self._line = Line(proxy.connect)
        self._previous: Line | None = None
        """The connection to return to, during a trial."""
        self._next_trial = now()
        self._crowds: dict[str, Crowd] = {}

    def sender(self, claim: Claim) -> Send:
        return functools.partial(self._send_in_turn, claim)

    async def _send_in_turn(self, claim: Claim, limit: float, words: Callable[[], Words]) -> Any:
        crowd = self._crowd_for(claim)
        if crowd.holder == claim.holder:
            crowd.in_flight += 1
        elif spare := self._proxy.spares.lend() or await self._await_turn(crowd):
            return await self._send_on(spare, limit, words)

        sent = now()
        try:
            return await self._send(limit, words)
        except (Unsent, redis.RedisError) as error:
            if is_disconnect(cause := cause_of(error)):
                crowd.fail(Unsent(cause))
            raise
        finally:
            self._leave(crowd, now() - sent)

    def _crowd_for(self, claim: Claim) -> Crowd:
        keys = [str(key) for key in claim.keys]
        for key in keys:
            if key in self._crowds:
                return self._crowds[key]

        crowd = Crowd(keys, claim.holder, self._proxy.spares.want)
        self._crowds.update(dict.fromkeys(keys, crowd))
        return crowd

    async def _await_turn(self, crowd: Crowd) -> Line | None:
        turn = crowd.join()
        try:
            return await turn
        except asyncio.CancelledError:
            # The turn may have come just before the cancellation.
            if turn.done() and not turn.cancelled() and not turn.exception():
                if spare := turn.result():
                    self._proxy.spares.give_back(spare)
                else:
                    self._leave(crowd, 0)
            raise

    def _leave(self, crowd: Crowd, seconds: float) -> None:
        crowd.leave(seconds)
        if not crowd.in_flight:
            for key in crowd.keys:
                self._crowds.pop(key, None)

    async def _send_on(self, spare: Line, limit: float, words: Callable[[], Words]) -> Any:
        try:
            return await spare.send(limit, words)
        except BaseException:
            # After an error reply, the proxy may be about to close the connection.
            spare.close()
            raise
        finally:
            self._proxy.spares.give_back(spare)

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
        if int(settings.get("db") or 0) != 0:
            raise ValueError(
                "all databases share the same locks: remove the database from the proxy's address, "
                "and begin the locks' names with a prefix instead"
            )
        self.name = settings.get("path") or f"{settings.get('host', 'localhost')}:{settings.get('port', 6379)}"
        self._factory = ConnectionPool(**settings)
        self._tls: Any = None
        self._logged_at = now() - LOG_INTERVAL
        # Replies come in order. So renewals do not queue behind new locks, nor behind the retries that may take long.
        self.taking, self.keeping, self.retrying = (Lane(self) for _ in range(3))
        self.spares = Spares(self.connect)
        self.cause: str | None = None
        """Why this address has failed, unless it has answered since."""

    def report(self, error: redis.RedisError) -> None:
        """Records and logs a failure, unless the request was at fault."""
        is_refusal = isinstance(error, AuthenticationError)
        if not is_refusal and not is_transient(error):
            return

        self.cause = str(error)
        if now() >= self._logged_at + LOG_INTERVAL:
            self._logged_at = now()
            if is_refusal:
                log.warning("the proxy at %s refuses the credentials of its address: %s", self.name, error)
            else:
                log.warning("a request to the proxy at %s has failed, and is retried: %s", self.name, error)

    async def check_credentials(self) -> None:
        try:
            (await self.spares.open()).close()
        except (Unsent, redis.RedisError) as error:
            if isinstance(cause := cause_of(error), AuthenticationError):
                self.report(cause)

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
        if self.count > 1:
            # Otherwise only a failover would reveal an address that lacks its password.
            for proxy in self._all:
                contextvars.Context().run(self.loop.submit, proxy.check_credentials())

    def __getitem__(self, index: int) -> Proxy:
        return self._all[index % self.count]

    async def send(self, index: int, send: Send, limit: float, words: Callable[[], Words]) -> Any:
        """Sends a command to the proxy `index`. Raises Unsent or a RedisError."""
        proxy = self[index]
        try:
            reply = await send(limit, words)
        except (Unsent, redis.RedisError) as error:
            proxy.report(cause_of(error))
            # While no connection can be opened, the spares are all the more useful. So Unsent does not count.
            if is_proxy_failure(error):
                proxy.spares.purge()
            raise
        proxy.cause = None
        self.current = (index + 1 if is_unknown(reply) else index) % self.count
        return reply

    def explain(self, error: redis.RedisError) -> redis.RedisError:
        """Returns `error` for the caller. If several addresses have failed, it names the cause of each."""
        causes = [f"{proxy.name}: {proxy.cause}" for proxy in self._all if proxy.cause]
        is_bad_request = not is_transient(error) and not isinstance(error, AuthenticationError)
        if len(causes) < 2 or is_bad_request:
            return error

        # Other requests may have failed with the same object.
        explained = copy.copy(error)
        explained.args = (f"{error} ({'; '.join(causes)})",)
        return explained

    async def ask(self, *words: str | int, claim: Claim = NO_CLAIM, on_doubt: Callable[[], None] = lambda: None) -> Any:
        """Tries each proxy, and the first again, in case its connection was stale.

        Calls `on_doubt` after each failure of a request that may have had its effect.
        """
        first = self.current
        for index in range(first, first + self.count + 1):
            try:
                return await self.send(index, self[index].keeping.sender(claim), TIMEOUT, lambda: words)
            except Unsent as unsent:
                error = unsent.error
            except redis.RedisError as failed:
                error = failed
                on_doubt()
            if not is_transient(error):
                break
        raise self.explain(error)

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

    def abandon(self, on_closed: Callable[[Proxies], None]) -> None:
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
