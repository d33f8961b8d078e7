"""Getting a lock from the proxies, and giving it back."""

import asyncio
import itertools
import math
import secrets
from dataclasses import dataclass
from typing import Any

from redis import RedisError, ResponseError
from redis import TimeoutError as RedisTimeoutError

from ._clock import now
from ._line import TIMEOUT, Unsent, Words
from ._proxies import RETRY_DELAY, Claim, Proxies, is_draining, is_proxy_failure, is_transient

LONGEST_WAIT = 10.0
LONGEST_SHARED_WAIT = 1.0
LONGEST_DECISION = 5.0
"""Seconds that a proxy may need to settle a race, or to count late votes."""
OVERTIME = 1.8
"""Seconds that the last replies may take after the end of a wait."""
BALANCER_DELAY = 5.0
"""Seconds for which a balancer may go on sending new connections to a proxy that has failed."""


class NotAcquired(Exception):
    """Another client held the lock for the whole wait."""


@dataclass(frozen=True)
class Request:
    keys: tuple[str, ...]
    ttl: float
    wait: float
    mode: Words
    label: str
    hold_at_most: float = math.inf
    token: str | None = None
    """The token to resume, instead of acquiring the lock."""
    fence: int | None = None
    """The fencing token that came with it."""

    def __post_init__(self) -> None:
        if any(map(callable, self.keys)):
            raise TypeError('a key must be a string, not a callable. As a decorator, write `@locks.lock("key")`')
        if not math.isfinite(self.ttl):
            raise ValueError("a lock needs a finite ttl")
        if not self.hold_at_most > 0:
            raise ValueError("hold_at_most must be above 0, or None for no limit")

    def command(self, verb: str, *arguments: str | int) -> Words:
        if len(self.keys) == 1:
            return (f"R{verb}", *self.keys, *arguments)
        return (f"RM{verb}", len(self.keys), *self.keys, *arguments)

    @property
    def name(self) -> str:
        return ", ".join(map(str, self.keys))

    @property
    def ttl_ms(self) -> int:
        return round(self.ttl * 1000)


@dataclass(frozen=True)
class Grant:
    owner: str
    token: str
    sent: float
    until: float
    fence: int | None


@dataclass
class Released:
    count: int | None = None
    """The number of keys that the token still held, if a proxy has answered."""
    is_repeat: bool = False
    """Whether an earlier attempt may have released them."""


async def release(proxies: Proxies, request: Request, token: str) -> Released:
    """Tries until the lock has expired."""
    give_up = now() + request.ttl
    claim = Claim(request.keys, token)
    released = Released()

    def on_doubt() -> None:
        released.is_repeat = True

    for failures in itertools.count():
        try:
            released.count = await proxies.ask(*request.command("UNLOCK", token), claim=claim, on_doubt=on_doubt)
            break
        except RedisError as error:
            if not is_transient(error) or now() >= give_up:
                break
            await proxies.pause(failures)
    return released


class Acquisition:
    """The attempts for one request.

    A request without a reply may have been granted, or may still arrive, and would then take the lock over from a
    retry with the same owner. So its owner becomes an *orphan*: it is used only to take that lock back, and release it.
    """

    def __init__(self, proxies: Proxies, request: Request) -> None:
        self.last_error: RedisError | None = None
        self._proxies = proxies
        self._request = request
        self._is_shared = "SHARED" in request.mode
        self._owner = self._new_owner()
        self._orphan: str | None = None
        self._first = proxies.current
        self._failures = 0
        self._give_up = math.inf
        self._has_deadline = 0 < request.wait < math.inf
        """A request that does not wait is one try, which takes as long as its attempts do."""

    async def run(self) -> Grant:
        """Raises NotAcquired or a RedisError. Leaves nothing behind if it fails or is cancelled."""
        self._give_up = now() + max(self._request.wait, 0)
        try:
            async with asyncio.timeout_at(self._give_up + OVERTIME if self._has_deadline else None):
                return await self._attempts()
        except TimeoutError:
            self._proxies.pass_over(self._first)
            raise self.last_error or self._proxies.explain(self._on_silence()) from None
        finally:
            if self._orphan:
                self._proxies.clean_up(self._free_orphan_later())

    async def _attempts(self) -> Grant:
        # Short waits keep the place in the queue, reveal a silent proxy, and leave most of the validity.
        longest = min(self._request.ttl / 4, LONGEST_SHARED_WAIT if self._is_shared else LONGEST_WAIT)
        queues = False
        while True:
            began = now()
            try:
                await self._free_orphan()
                grant = await self._attempt(max(0, min(self._give_up - now(), longest)) if queues else 0)
            except RedisError as error:
                self.last_error = self._proxies.explain(error)
                self._failures += 1
                if not self._may_retry(error, began):
                    raise self.last_error from error.__cause__ or error.__context__
                # A waiter can be overtaken while it moves to another proxy. Only WAIT counts late votes.
                moves = queues and is_draining(error)
                queues = moves or ("NOQUORUM" in str(error) and self._has_tried_all())
                is_urgent = moves or (self._has_deadline and now() >= self._give_up + OVERTIME / 2)
                if not is_urgent or self._proxies.count == 1:
                    await self._proxies.pause(0 if is_draining(error) else self._failures - 1)
                continue
            if grant and now() < grant.until:
                return grant
            self.last_error, queues = None, True
            if grant:
                await asyncio.shield(self._proxies.clean_up(release(self._proxies, self._request, grant.token)))
            if now() >= self._give_up:
                raise NotAcquired(f"another client holds {self._request.name}")

    def _may_retry(self, error: RedisError, began: float) -> bool:
        if not is_transient(error):
            return False

        # Each proxy gets an attempt, and the first one more, in case its connection was stale.
        is_attempt_owed = self._failures <= self._proxies.count
        may_reach_another = is_proxy_failure(error) and began < self._give_up + BALANCER_DELAY
        return now() < self._give_up or is_attempt_owed or may_reach_another

    async def _attempt(self, wait: float) -> Grant | None:
        owner = self._owner
        sending = asyncio.create_task(self._send(owner, wait))
        try:
            async with asyncio.timeout_at(self._last_failover()):
                return await asyncio.shield(sending)
        except TimeoutError:
            self._disown(owner)
            self._proxies.clean_up(self._release_late(sending))
            raise self._on_silence() from None
        except asyncio.CancelledError:
            self._proxies.clean_up(self._undo(sending))
            raise
        finally:
            # Only a closed connection ends a wait. A read lock cannot be taken back, so its short wait runs out.
            if wait and not self._is_shared:
                sending.cancel()

    def _last_failover(self) -> float | None:
        """Returns when to leave a silent proxy, so that another has the second half of the overtime."""
        is_last_attempt = self._failures > 0 and now() >= self._give_up
        applies = self._proxies.count > 1 and self._has_deadline and not is_last_attempt
        return self._give_up + OVERTIME / 2 if applies else None

    def _on_silence(self) -> RedisError:
        """Gives up on the current proxy, and returns the error for that."""
        proxy = self._proxies[self._first + self._failures]
        error = RedisTimeoutError(f"no reply from the proxy at {proxy.name} by the end of the wait")
        proxy.report(error)
        proxy.spares.purge()
        return error

    async def _send(self, owner: str, wait: float) -> Grant | None:
        proxies, index, sent = self._proxies, self._first + self._failures, now()
        options = ("WAIT", round(wait * 1000)) if wait else ()
        mode = self._request.mode
        # Only an orphan may hold a permit already, so other requests spare the proxy the search.
        takes_over = owner == self._orphan if "PERMITS" in mode else not self._is_shared
        if takes_over:
            mode = (*mode, "TAKEOVER")
        words = self._request.command("LOCK", self._request.ttl_ms, "OWNER", owner, *options, *mode)
        limit = wait + TIMEOUT * (proxies.backoff(self._failures) if self._request.wait > 0 else 1)
        # Giving up on a slow proxy costs a waiter its place, and otherwise helps only if another proxy is faster.
        if wait or self._has_tried_all():
            limit += LONGEST_DECISION
        proxy = proxies[index]
        try:
            if wait:
                with proxy.spares.for_wait() as line:
                    reply: Any = await proxies.send(index, line.send, limit, lambda: words)
            else:
                send = proxy.taking.sender(Claim(self._request.keys, owner))
                reply = await proxies.send(index, send, limit, lambda: words)
        except Unsent as unsent:
            raise unsent.error from None
        except (RedisError, asyncio.CancelledError) as error:
            if not isinstance(error, ResponseError):
                self._disown(owner)
            raise
        if not reply:
            return None
        return Grant(owner, reply[0], sent, sent + reply[1] / 1000, reply[2] if len(reply) > 2 else None)

    def _disown(self, owner: str) -> None:
        if owner == self._owner and not self._is_shared:
            self._orphan, self._owner = owner, self._new_owner()

    async def _release_late(self, sending: asyncio.Task[Grant | None]) -> None:
        (grant,) = await asyncio.gather(sending, return_exceptions=True)
        if isinstance(grant, Grant):
            await release(self._proxies, self._request, grant.token)

    async def _undo(self, sending: asyncio.Task[Grant | None]) -> None:
        await self._release_late(sending)
        await self._free_orphan_later()

    async def _free_orphan(self) -> None:
        while self._orphan:
            grant = await self._send(self._orphan, 0)
            # The late request may take the lock over once more.
            if not grant or (await release(self._proxies, self._request, grant.token)).count != 0:
                self._orphan = None

    async def _free_orphan_later(self) -> None:
        give_up = now() + self._request.ttl
        while self._orphan and now() < give_up:
            # The proxy must have seen the end of the orphan's connection.
            await asyncio.sleep(RETRY_DELAY * self._proxies.backoff(self._failures))
            try:
                await self._free_orphan()
            except RedisError as error:
                self._failures += 1
                if not is_transient(error):
                    return

    def _has_tried_all(self) -> bool:
        return self._failures >= self._proxies.count

    def _new_owner(self) -> str:
        return f"{self._request.label}#{secrets.token_hex(8)}"
