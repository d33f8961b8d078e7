"""The requests for one key that take turns on a shared connection."""

import asyncio
from collections import deque
from collections.abc import Callable

from ._line import Line, Unsent

SLOW_REPLY = 0.05
"""Seconds after which a reply is slow enough to be worth a further connection."""

Turn = asyncio.Future[Line | None]
"""Yields a spare connection, or None for the shared one."""


class Crowd:
    """The proxy runs a connection's commands for one key in turn, and a command that has been sent cannot move.

    So rivals queue here, where a spare connection can still take them. As in TCP's slow start, each fast reply admits
    two to the shared connection. While replies are slow, it has one at a time.
    """

    def __init__(self, keys: list[str], holder: str, want_spare: Callable[[Crowd, Turn], None]) -> None:
        self.keys = keys
        self.holder = holder
        """The owner or token of the first request. Its further requests do not queue."""
        self.in_flight = 0
        self.is_slow = False
        self._want_spare = want_spare
        self._queue: deque[Turn] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def join(self) -> Turn:
        """Queues a request. It counts as in flight once it is admitted."""
        turn: Turn = asyncio.get_running_loop().create_future()
        self._queue.append(turn)
        if self.is_slow:
            self._want_spare(self, turn)
        self._watch()
        return turn

    def leave(self, seconds: float) -> None:
        """Ends a request that was in flight for `seconds`, and admits its successors."""
        self.in_flight -= 1
        if self._timer:
            self._timer.cancel()
            self._timer = None

        if seconds < SLOW_REPLY:
            self.is_slow = False
            self._admit(2)
        else:
            self._admit(0 if self.in_flight else 1)
            self._on_slow()
        self._watch()

    def fail(self, error: Unsent) -> None:
        """Fails the queued requests, which would otherwise each wait for a timeout of their own."""
        while self._queue:
            if not (turn := self._queue.popleft()).done():
                turn.set_exception(error)

    def _admit(self, count: int) -> None:
        while count and self._queue:
            if not (turn := self._queue.popleft()).done():
                turn.set_result(None)
                self.in_flight += 1
                count -= 1

    def _watch(self) -> None:
        if self._queue and not self.is_slow and not self._timer:
            self._timer = asyncio.get_running_loop().call_later(SLOW_REPLY, self._on_slow)

    def _on_slow(self) -> None:
        if not self.is_slow:
            self.is_slow = True
            for turn in self._queue:
                self._want_spare(self, turn)
