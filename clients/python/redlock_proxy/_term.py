"""One term of a lock, from its request to its release."""

import asyncio
import contextlib
import itertools
import math
import os
from datetime import timedelta

import redis

from ._clock import now, seconds
from ._handover import format_token, resume
from ._line import TIMEOUT, Unsent, Words
from ._proxies import RETRY_DELAY, Claim, Lane, Proxies, cause_of, log
from ._request import Acquisition, Grant, Request, release
from ._threads import DONE, Outcome

QUICK_RENEWAL = 0.5
"""Seconds for which a renewal may delay the others."""
LONGEST_RENEWAL = 60.0
"""Seconds that one request for a renewal may take. With a longer ttl, retries keep the pace of this one."""
CLOCK_INTERVAL = 1.0
"""Timers stop while the machine is suspended, so a wait for the loss reads the clock this often."""


class Lost(Exception):
    """The lock has ended, and another client may hold it. `__cause__` is the last error of a renewal, if any."""


class Term:
    """A lock that is being held."""

    fence: int | None = None
    """The fencing token, if one was requested."""
    owner: str
    """The name that RINSPECT shows, which is unique to the term."""
    broken: bool = False
    """Whether a renewal or the release has found the lock gone before the end of its validity."""

    def __init__(self, proxies: Proxies, request: Request, lease: object) -> None:
        self._proxies = proxies
        self._lease = lease
        self._request = request
        self._acquisition = Acquisition(proxies, request)
        self._token = ""
        self._until = 0.0
        self._renew_at = 0.0
        self._limit = math.inf
        self._why = "its validity has run out"
        self._last_error: redis.RedisError | None = None
        self._is_released = False
        self._is_detached = False
        self._is_delivered = False
        # The ids of its open blocks. The package's loop keeps a term alive, and must not keep their frames.
        self._blocks: set[int] = set()
        self._awaits_release = False
        self._running: asyncio.Task[None] | None = None
        self._granted: Outcome[None] = Outcome()
        self._ended: Outcome[None] = Outcome()
        self._stopped: Outcome[None] = Outcome()

    @property
    def held(self) -> bool:
        """Whether the lock is valid now, by the clock. A forked child does not hold its parent's locks."""
        return now() < self._until and not self._is_released and not self._is_inherited

    @property
    def validity(self) -> float:
        """The seconds for which the lock is valid without a further renewal, or 0 if it has ended."""
        return max(self._until - now(), 0.0) if self.held else 0.0

    def check(self) -> None:
        """Raises Lost unless the lock is held. Call it before each step that must not run twice."""
        if not self.held:
            why = "it belongs to the parent process" if self._is_inherited else self._why
            cause = f" ({self._last_error})" if self._last_error else ""
            raise Lost(f"the lock on {self._request.name} has ended: {why}{cause}") from self._last_error

    def wait_lost(self, timeout: float | timedelta | None = None) -> bool:
        """Blocks until the lock ends or `timeout` seconds pass. Returns whether it has ended."""
        deadline = now() + seconds(timeout)
        # The waiter has its own timer, since a log handler of the application can block the package's loop.
        while validity := self.validity:
            if now() >= deadline:
                return False
            self._ended.wait(min(validity, CLOCK_INTERVAL, deadline - now()))
        return True

    async def lost(self) -> None:
        """Waits until the lock ends."""
        while validity := self.validity:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(validity, CLOCK_INTERVAL)):
                    await self._ended.result_async()

    def release(self) -> None:
        """Releases the lock, from any thread. Raises Lost if it had ended early. A second call does nothing."""
        try:
            self._check_at_end()
        finally:
            self._end().result()

    async def release_async(self) -> None:
        """Like `release`, for asyncio."""
        try:
            self._check_at_end()
        finally:
            await self._end().result_async()

    def detach(self) -> str:
        """Stops the renewals without a release, and returns the token for `Client.resume` or `redlock-proxy unlock`.

        The lock lasts for its remaining validity. This term ends, and leaving its block does nothing. Raises Lost if it
        had ended before, and RuntimeError in nested blocks. It does not block.
        """
        if len(self._blocks) > 1:
            raise RuntimeError(
                f"another block still needs the lock on {self._request.name}: detach it in the outermost block"
            )

        try:
            self.check()
            self._is_detached = True
        finally:
            self._end()
        return format_token(self._token, self.fence)

    @property
    def _is_inherited(self) -> bool:
        return self._proxies.process != os.getpid()

    def _check_at_end(self) -> None:
        if not self._is_released and not self._is_inherited:
            self.check()

    def _begin(self) -> Outcome[None]:
        """Requests the lock. Call it inside a `try` that ends the term, since an interrupt can arrive anywhere."""
        if not self._granted.is_set and not self._proxies.call(self._start):
            raise redis.ConnectionError("the client was closed")
        return self._granted

    def _deliver(self) -> Term:
        """The last step before the caller gets the term."""
        self.check()
        self._is_delivered = True
        return self

    def _add_cause(self, error: BaseException) -> None:
        """Tells a caller whose wait was cancelled or interrupted why it took so long."""
        if not isinstance(error, Exception) and error.__cause__ is None:
            error.__cause__ = self._acquisition.last_error

    def _end(self) -> Outcome[None]:
        """The outcome is set once the caller may go on. A second call completes one that was interrupted."""
        if self.held:
            self._why, self._last_error = "it was detached" if self._is_detached else "it was released", None
            # A lost lock is released in the background, so that the caller learns of the loss immediately.
            self._awaits_release = True
        self._is_released = True
        if self._is_inherited or not self._proxies.call(self._stop):
            return DONE
        # The garbage collector may close a generator that holds the lock. The loop must not wait for itself.
        return self._stopped if self._awaits_release and not self._proxies.loop.is_current() else DONE

    # The rest runs on the package's loop.

    def _start(self) -> None:
        if self._proxies.is_closed:
            self._granted.fail(redis.ConnectionError("the client was closed"))
            return
        self._running = asyncio.create_task(self._run())
        self._running.add_done_callback(self._finish)
        self._proxies.terms.add(self._running)

    def _stop(self) -> None:
        if not (running := self._running):
            return
        # A released term must not keep the client open, not even through the task's context.
        self._running = None
        running.cancel()
        # While no proxy answers, the release goes on in the background.
        giving_back = self._proxies.clean_up(self._give_back(running, self._until))
        waiting = asyncio.create_task(asyncio.wait([giving_back], timeout=TIMEOUT))
        waiting.add_done_callback(lambda _: self._stopped.set(None))
        self._lease = None

    async def _give_back(self, running: asyncio.Task[None], until: float) -> None:
        await asyncio.wait([running])
        # A caller whose `resume` was cancelled still has the token, and may try again.
        is_unclaimed = self._request.token is not None and not self._is_delivered
        if not self._token or self._is_detached or is_unclaimed:
            return

        released = await release(self._proxies, self._request, self._token)
        was_gone = released.count is not None and released.count < len(self._request.keys)
        if was_gone and not released.is_repeat and now() < until:
            self.broken = True
            self._why = "it was broken before its release"
            log.warning("the lock on %s was broken before its release: others may have held it", self._request.name)

    async def _run(self) -> None:
        grant = await self._obtain()
        self._limit = now() + self._request.hold_at_most
        self.owner, self._token, self.fence = grant.owner, grant.token, grant.fence
        self._prolong(grant.sent, grant.until)
        self._granted.set(None)
        while self.held:
            await asyncio.sleep(min(self._renew_at, self._until) - now())
            if self._renew_at < self._until:
                await self._renew()

    async def _obtain(self) -> Grant:
        if self._request.token is None:
            return await self._acquisition.run()
        if grant := await resume(self._proxies, self._request, self._request.token):
            return grant
        causes = "it was released or has expired, or the token is wrong"
        raise Lost(f"this token does not hold the lock on {self._request.name}: {causes}")

    def _prolong(self, sent: float, until: float) -> None:
        self._until, self._last_error = min(max(self._until, until), self._limit), None
        if until >= self._limit:
            self._why = "it has reached the time for which it may be held"
        # A young set cuts a renewal, and may keep the lock for only that long, whatever an earlier reply has promised.
        self._renew_at = sent + (until - sent) / 3

    def _finish(self, running: asyncio.Task[None]) -> None:
        self._proxies.terms.remove(running)
        error = None if running.cancelled() else running.exception()
        if self._proxies.is_closed and not self._is_released:
            self._why = "the client was closed"
        self._until = 0
        if not self._granted.is_set:
            closed = redis.ConnectionError("the client was closed")
            closed.__cause__ = self._acquisition.last_error
            self._granted.fail(error or closed)
        self._ended.set(None)

    async def _renew(self) -> None:
        """Asks one proxy after another, without giving up on a slow one, until the lock is renewed or lost."""
        proxies, first = self._proxies, self._proxies.current
        attempts: dict[asyncio.Task[bool], Lane] = {}
        try:
            for index in itertools.count(first):
                is_quick = index == first or proxies[index].retrying in attempts.values()
                lane = proxies[index].keeping if is_quick else proxies[index].retrying
                attempts[asyncio.create_task(self._extend(index, lane, is_quick))] = lane
                patience = min(self._request.ttl / 10, LONGEST_RENEWAL / 10, self._until - now())
                done, _ = await asyncio.wait(attempts, timeout=patience, return_when=asyncio.FIRST_COMPLETED)
                if not self.held or any(attempt.result() for attempt in done):
                    return
                if not done and not self._last_error:
                    self._last_error = redis.TimeoutError(f"no reply from the proxy at {proxies[index].name}")
                attempts = {attempt: lane for attempt, lane in attempts.items() if attempt not in done}
        finally:
            for attempt in attempts:
                attempt.cancel()

    async def _extend(self, index: int, lane: Lane, is_quick: bool) -> bool:
        sent = now()
        command = self._request.command("EXTEND", self._token, self._request.ttl_ms)

        def within() -> Words:
            left = max(0, self._until - now())
            return (*command, "WITHIN", int(1000 * min(left, QUICK_RENEWAL if is_quick else LONGEST_RENEWAL)))

        limit = TIMEOUT + (0 if is_quick else min(self._until - sent, LONGEST_RENEWAL))
        try:
            send = lane.sender(Claim(self._request.keys, self._token))
            validity = await self._proxies.send(index, send, limit, within)
        except (Unsent, redis.RedisError) as error:
            self._last_error = self._proxies.explain(cause_of(error))
            await asyncio.sleep(RETRY_DELAY)
            return False
        if self.held and validity:
            self._prolong(sent, sent + validity / 1000)
        elif self.held:
            self.broken = True
            self._until, self._why = 0, "it has expired on the primaries, or was broken"
        return True


class FencedTerm(Term):
    """A term that has a fencing token."""

    fence: int
