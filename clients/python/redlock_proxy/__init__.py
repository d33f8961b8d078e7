"""Self-renewing locks and leader election on redlock-proxy, for threads and asyncio."""

import asyncio
import atexit
import math
import os
import socket
import threading
import time
import warnings
import weakref
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta
from typing import Any, Literal, overload

import redis

from ._clock import now, seconds
from ._handover import mode_of, parse_token
from ._line import TIMEOUT
from ._lock import FencedLock, Lock
from ._proxies import RETRY_DELAY, Proxies, is_transient
from ._request import NotAcquired, Request
from ._term import FencedTerm, Lost, Term
from ._threads import Outcome

__all__ = ["Client", "FencedLock", "FencedTerm", "Lock", "Lost", "NotAcquired", "Term"]

_POLL_INTERVAL = 0.5

_mutex = threading.RLock()
_running: set[Proxies] = set()
# A parent's connections, which a forked child keeps so that no finalizer runs.
_inherited: list[Proxies] = []


class _Lease:
    """Keeps the thread and the connections for as long as a client or an unreleased term refers to it."""

    def __init__(self, proxies: Proxies) -> None:
        self.proxies = proxies
        weakref.finalize(self, _abandon, proxies).atexit = False

    @property
    def is_usable(self) -> bool:
        # A forked child has neither its parent's thread nor its locks. A `__del__` may use a client that is garbage.
        return self.proxies.process == os.getpid() and not self.proxies.is_abandoned


class Client:
    """The proxies of one set, given as in REDLOCK_PROXY_URL or as redis-py URLs. `options` go to redis-py."""

    def __init__(self, *urls: str, **options: Any) -> None:
        self._urls = urls or ("redis://127.0.0.1:6379",)
        self._options = options
        self._lease: _Lease | None = None

    @overload
    def lock(
        self,
        *keys: str,
        ttl: float | timedelta = ...,
        wait: float | timedelta | None = ...,
        hold_at_most: float | timedelta | None = ...,
        fence: Literal[True],
    ) -> FencedLock: ...

    @overload
    def lock(
        self,
        *keys: str,
        ttl: float | timedelta = ...,
        wait: float | timedelta | None = ...,
        hold_at_most: float | timedelta | None = ...,
        fence: bool = ...,
        shared: bool = ...,
        permits: int | None = ...,
    ) -> Lock: ...

    def lock(
        self,
        *keys: str,
        ttl: float | timedelta = 30,
        wait: float | timedelta | None = None,
        hold_at_most: float | timedelta | None = None,
        fence: bool = False,
        shared: bool = False,
        permits: int | None = None,
    ) -> Lock:
        """Returns a lock on all of `keys`, for `with`, `async with` or `acquire`, or as a decorator.

        Numbers are seconds, and None is no limit. `hold_at_most` after the grant, the lock is lost.
        """
        if len(keys) > 1 and isinstance(keys[0], str | bytes) and isinstance(keys[-1], int | float):
            advice = "Pass a time as ttl= or wait=, and a key as a string"
            warnings.warn(f"lock() takes this number as a further key. {advice}", stacklevel=2)
        mode = ("FENCE",) * fence + ("SHARED",) * shared + (() if permits is None else ("PERMITS", str(permits)))
        label = f"{socket.gethostname()}:{os.getpid()}"
        request = Request(keys, seconds(ttl), seconds(wait), mode, label, seconds(hold_at_most))
        return FencedLock(self, request) if fence else Lock(self, request)

    def resume(
        self, *keys: str, token: str | bytes, ttl: float | timedelta = 30, hold_at_most: float | timedelta | None = None
    ) -> Lock:
        """Like `lock`, but takes up a lock with a token from `Term.detach` or `redlock-proxy lock`.

        Entering raises Lost unless the token holds all `keys`. An outage is retried for 5 s. A failure or a
        cancellation releases nothing.
        """
        token, fence = parse_token(token)
        request = Request(keys, seconds(ttl), 0, mode_of(token, fence), "", seconds(hold_at_most), token, fence)
        return Lock(self, request)

    def campaign(self, election: str, value: str, *, ttl: float | timedelta = 30) -> FencedLock:
        """Returns a lock whose block runs as the leader. Followers see `value`. Leaving the block resigns."""
        return FencedLock(self, Request((election,), seconds(ttl), math.inf, ("FENCE",), value))

    def leader(self, election: str) -> str | None:
        """Returns the leader's value, or None if there is no leader. Raises a RedisError if no proxy can tell."""
        return self._read_leader(election).result()

    async def leader_async(self, election: str) -> str | None:
        """Like `leader`, for asyncio."""
        return await self._read_leader(election).result_async()

    def observe(self, election: str) -> Iterator[str | None]:
        """Yields the leader's value, or None if there is no leader: first the current one, and then each change."""
        last: object = self
        while True:
            try:
                if (leader := self.leader(election)) != last:
                    yield (last := leader)
            except redis.RedisError as error:
                if _ends_observation(error):
                    raise
            time.sleep(_POLL_INTERVAL)

    async def observe_async(self, election: str) -> AsyncIterator[str | None]:
        """Like `observe`, for asyncio."""
        last: object = self
        while True:
            try:
                if (leader := await self.leader_async(election)) != last:
                    yield (last := leader)
            except redis.RedisError as error:
                if _ends_observation(error):
                    raise
            await asyncio.sleep(_POLL_INTERVAL)

    def close(self) -> None:
        """Closes the connections. Waits end with a ConnectionError. Locks that are still held are lost, and expire."""
        with _mutex:
            lease, self._lease = self._lease, None
            if not lease or not lease.is_usable or lease.proxies not in _running:
                return
            _running.remove(lease.proxies)
        lease.proxies.close()

    def _start(self) -> _Lease:
        """Call it under `_mutex`, and `submit` before releasing that, so that `close` finds the work."""
        if not self._lease or not self._lease.is_usable:
            self._lease = _Lease(Proxies(self._urls, self._options))
            _running.add(self._lease.proxies)
        return self._lease

    def _new_term(self, term_type: type[Term], request: Request) -> Term:
        # Under gevent, an interrupt can leave a mutex locked. So only the first request takes it.
        if not (lease := self._lease) or not lease.is_usable:
            with _mutex:
                lease = self._start()
        return term_type(lease.proxies, request, lease)

    def _read_leader(self, election: str) -> Outcome[str | None]:
        with _mutex:
            proxies = self._start().proxies
            return proxies.loop.submit(_leader(proxies, election))


class _Closed(redis.ConnectionError):
    pass


def _ends_observation(error: redis.RedisError) -> bool:
    return isinstance(error, _Closed) or not is_transient(error)


async def _leader(proxies: Proxies, election: str) -> str | None:
    give_up = now() + TIMEOUT
    try:
        while True:
            reply = await proxies.ask("RINSPECT", election)
            fields = dict(zip(reply[::2], reply[1::2], strict=True))
            if fields["state"] == "held":
                return str(fields["owner"] or "").rsplit("#", 1)[0]
            if fields["state"] == "free" and "incomplete" not in fields:
                return None
            if now() >= give_up:
                raise redis.TimeoutError(f"the primaries cannot tell who holds {election}: it is {fields['state']}")
            await asyncio.sleep(RETRY_DELAY)
    except asyncio.CancelledError:
        if proxies.is_closed:
            raise _Closed("the client was closed") from None
        raise


def _abandon(proxies: Proxies) -> None:
    if proxies.process == os.getpid():
        proxies.abandon(_running.discard)


@atexit.register
def _flush() -> None:
    for flushed in [proxies.start_flush() for proxies in _running.copy() if proxies.process == os.getpid()]:
        flushed.wait()


def _after_fork() -> None:
    global _mutex
    _mutex = threading.RLock()
    for proxies in _running:
        proxies.loop.disown()
    _inherited.extend(_running)
    _running.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
