"""One term of a lock, from its request to its release."""

import asyncio
import contextlib
import itertools
import random
import secrets
import time
from concurrent.futures import Future
from dataclasses import dataclass

from redis import RedisError, ResponseError

from ._proxies import RETRY_DELAY, TIMEOUT, Proxies, is_transient

LONGEST_WAIT = 10.0


class NotAcquired(Exception):
    """Another client held the lock for the whole wait."""


class Lost(Exception):
    """The lock has ended, and another client may hold it."""


def now() -> float:
    """Returns a monotonic time, which on Linux includes the time that the machine was suspended."""
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.monotonic() if clock is None else time.clock_gettime(clock)


@dataclass(frozen=True)
class Request:
    keys: tuple[str, ...]
    ttl: float
    wait: float
    mode: tuple[str | int, ...]
    label: str

    def command(self, verb: str) -> tuple[str | int, ...]:
        return (f"R{verb}", *self.keys) if len(self.keys) == 1 else (f"RM{verb}", len(self.keys), *self.keys)


class Term:
    """A lock that is being held."""

    fence: int | None = None
    """The fencing token, if one was requested."""

    def __init__(self, proxies: Proxies, request: Request) -> None:
        # Being unique, the owner lets a retry take over a grant whose reply was lost.
        self.owner = f"{request.label}#{secrets.token_hex(8)}"
        self._proxies = proxies
        self._request = request
        self._ttl_ms = round(request.ttl * 1000)
        self._token = ""
        self._until = 0.0
        self._granted: Future[None] = Future()
        self._ended: Future[None] = Future()
        self._ended.set_running_or_notify_cancel()
        self._running = proxies.submit(self._run())

    @property
    def held(self) -> bool:
        """Whether the lock is valid now, by the clock."""
        return now() < self._until

    def check(self) -> None:
        """Raises Lost unless the lock is held. Call it before each step that must not run twice."""
        if not self.held:
            raise Lost(f"the lock on {', '.join(self._request.keys)} has ended")

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Blocks until the lock ends or `timeout` seconds pass. Returns whether it has ended."""
        with contextlib.suppress(TimeoutError):
            self._ended.result(timeout)
        return not self.held

    async def lost(self) -> None:
        """Waits until the lock ends."""
        await asyncio.wrap_future(self._ended)

    async def _run(self) -> None:
        try:
            await self._acquire()
            self._granted.set_result(None)
            while self.held:
                await asyncio.sleep(self._until - self._request.ttl * 2 / 3 - now())
                await self._renew()
        except Exception as error:  # noqa: BLE001, since the caller's thread raises it
            self._granted.set_exception(error)
        finally:
            self._until = 0
            self._granted.cancel()
            self._ended.set_result(None)

    async def _acquire(self) -> None:
        request, proxies = self._request, self._proxies
        give_up = now() + request.wait
        first = proxies.current
        failures = 0
        while True:
            sent = now()
            # Short waits keep the place in the queue, reveal a silent proxy, and leave most of the validity.
            wait = max(0, min(give_up - sent, request.ttl / 4, LONGEST_WAIT))
            words = (self._ttl_ms, "OWNER", self.owner, "WAIT", round(wait * 1000), *request.mode)
            # Waiters back off, or their reconnects would keep a slow proxy too busy for renewals.
            backoff = 2 ** min(failures // len(proxies.waiting), 3)
            try:
                grant = await proxies.send(
                    proxies.waiting, first + failures, wait + TIMEOUT * backoff, *request.command("LOCK"), *words
                )
            except RedisError as error:
                failures += 1
                if not is_transient(error) or (now() >= give_up and failures > len(proxies.waiting)):
                    raise
                await asyncio.sleep(RETRY_DELAY * backoff * random.uniform(1, 2))
                continue
            if grant:
                self._token = grant[0]
                self._until = sent + grant[1] / 1000
                self.fence = grant[2] if len(grant) > 2 else None
            if self.held:
                return
            if now() >= give_up:
                raise NotAcquired(f"another client holds {', '.join(request.keys)}")

    async def _renew(self) -> None:
        """Asks one proxy after another, without giving up on a slow one, until the lock is renewed or lost."""
        attempts: set[asyncio.Task[bool]] = set()
        try:
            for index in itertools.count(self._proxies.current):
                attempts.add(asyncio.create_task(self._extend(index)))
                patience = min(self._request.ttl / 10, self._until - now())
                done, attempts = await asyncio.wait(attempts, timeout=patience, return_when=asyncio.FIRST_COMPLETED)
                if not self.held or any(attempt.result() for attempt in done):
                    return
        finally:
            for attempt in attempts:
                attempt.cancel()

    async def _extend(self, index: int) -> bool:
        proxies = self._proxies
        sent = now()
        left = self._until - sent
        if left <= 0:
            return False
        command = (*self._request.command("EXTEND"), self._token, self._ttl_ms)
        try:
            try:
                validity = await proxies.send(proxies.holding, index, left, *command, "WITHIN", int(left * 1000))
            except ResponseError as error:
                if is_transient(error):
                    raise
                # A proxy of version 0.4 lacks WITHIN.
                validity = await proxies.send(proxies.holding, index, left, *command)
        except RedisError:
            await asyncio.sleep(RETRY_DELAY)
            return False
        self._until = sent + validity / 1000 if validity and self.held else 0
        return True

    def _end(self) -> Future[None]:
        self._running.cancel()
        return self._proxies.submit(self._release())

    async def _release(self) -> None:
        self._until = 0
        # A lock that cannot be released expires.
        with contextlib.suppress(RedisError):
            if self._token:
                await self._proxies.ask(*self._request.command("UNLOCK"), self._token)
