"""Self-renewing locks and leader election on redlock-proxy, for threads and asyncio."""

import asyncio
import math
import os
import socket
import threading
import time
from collections.abc import AsyncIterator, Hashable, Iterator
from concurrent.futures import Future
from typing import Any

from redis import RedisError

from ._proxies import Proxies, is_transient
from ._term import Lost, NotAcquired, Request, Term

__all__ = ["Client", "Lock", "Lost", "NotAcquired", "Term"]

_POLL_INTERVAL = 0.5


class Client:
    """The proxies of one set, given as redis-py URLs. `options` go to redis-py's connections."""

    def __init__(self, *urls: str, **options: Any) -> None:
        self._urls = urls or ("redis://127.0.0.1:6379",)
        self._options = options
        self._mutex = threading.Lock()
        self._started: Proxies | None = None
        # For each thread or task and lock, its term, once for every level of nesting.
        self._entered: dict[Hashable, list[Term]] = {}

    def lock(
        self,
        *keys: str,
        ttl: float = 30,
        wait: float = math.inf,
        fence: bool = False,
        shared: bool = False,
        permits: int | None = None,
    ) -> "Lock":
        """Returns a lock on all of `keys`, for `with` or `async with`. Times are in seconds."""
        mode = ("FENCE",) * fence + ("SHARED",) * shared + (() if permits is None else ("PERMITS", str(permits)))
        return Lock(self, Request(keys, ttl, wait, mode, f"{socket.gethostname()}:{os.getpid()}"))

    def campaign(self, election: str, value: str, *, ttl: float = 30) -> "Lock":
        """Returns a lock whose block runs as the leader. Followers see `value`. Leaving the block resigns."""
        return Lock(self, Request((election,), ttl, math.inf, ("FENCE",), value))

    def observe(self, election: str) -> Iterator[str | None]:
        """Yields the leader's value, or None if there is no leader: first the current one, and then each change."""
        last: list[str | None] = []
        while True:
            if (found := self._proxies.submit(self._leader(election)).result()) and found != last:
                last = found
                yield found[0]
            time.sleep(_POLL_INTERVAL)

    async def observe_async(self, election: str) -> AsyncIterator[str | None]:
        """Like `observe`, for asyncio."""
        last: list[str | None] = []
        while True:
            if (found := await asyncio.wrap_future(self._proxies.submit(self._leader(election)))) and found != last:
                last = found
                yield found[0]
            await asyncio.sleep(_POLL_INTERVAL)

    def close(self) -> None:
        """Closes the connections. Locks that are still held are lost, and expire."""
        with self._mutex:
            started, self._started = self._started, None
        if started and started.process == os.getpid():
            started.close()

    @property
    def _proxies(self) -> Proxies:
        with self._mutex:
            # A forked child has neither its parent's thread nor its locks.
            if self._started is None or self._started.process != os.getpid():
                self._started = Proxies(self._urls, self._options)
            return self._started

    async def _leader(self, election: str) -> list[str | None]:
        """Returns an empty list if the proxies cannot tell."""
        try:
            reply = await self._proxies.ask("RINSPECT", election)
        except RedisError as error:
            if not is_transient(error):
                raise
            return []
        fields = dict(zip(reply[::2], reply[1::2], strict=True))
        if fields["state"] == "held":
            return [(fields["owner"] or "").rsplit("#", 1)[0]]
        return [None] if fields["state"] == "free" else []


class Lock:
    """A re-entrant lock. Entering raises NotAcquired after the wait, and leaving raises Lost if it ended early."""

    def __init__(self, client: Client, request: Request) -> None:
        self._client = client
        self._request = request

    def __enter__(self) -> Term:
        term = self._enter()
        try:
            term._granted.result()
            term.check()
        except BaseException:
            self._leave()
            raise
        return term

    async def __aenter__(self) -> Term:
        term = self._enter()
        try:
            await asyncio.shield(asyncio.wrap_future(term._granted))
            term.check()
        except BaseException:
            self._leave()
            raise
        return term

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        try:
            if error is None:
                self._client._entered[self._name()][0].check()
        finally:
            if release := self._leave():
                release.result()

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        try:
            if error is None:
                self._client._entered[self._name()][0].check()
        finally:
            if release := self._leave():
                await asyncio.shield(asyncio.wrap_future(release))

    def _name(self) -> Hashable:
        try:
            task = asyncio.current_task()
        except RuntimeError:
            task = None
        return os.getpid(), task or threading.current_thread(), frozenset(self._request.keys)

    def _enter(self) -> Term:
        terms = self._client._entered.setdefault(self._name(), [])
        if terms and terms[0]._request.mode != self._request.mode:
            raise RuntimeError("this thread or task already holds the lock with other options")
        terms.append(terms[0] if terms else Term(self._client._proxies, self._request))
        return terms[0]

    def _leave(self) -> Future[None] | None:
        terms = self._client._entered[self._name()]
        term = terms.pop()
        if terms:
            return None
        del self._client._entered[self._name()]
        return None if term._ended.done() and term._proxies is not self._client._started else term._end()
