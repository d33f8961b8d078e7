"""The connections to one address that serve one request at a time: a wait, or a member of a slow crowd."""

import asyncio
import contextlib
import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Iterator

import redis
from redis.asyncio.connection import AbstractConnection

from ._clock import now
from ._crowd import Crowd, Turn
from ._line import TIMEOUT, Line, Unsent

IDLE_CONNECTIONS = 4
TRIM_DELAY = 1.0
"""Seconds for which further idle connections are kept, so that a busy key does not reconnect for each request."""
MAX_OPENING = 4
MAX_LENT = 100
OPENING_PAUSE = 5.0
"""Seconds for which no spare is opened after one has failed to open."""
BRIEF_PAUSE = 0.5
"""The same while another spare works."""
PURGE_PAUSE = 1.0
"""Minimum seconds between purges. If the whole set is down, every connection is refused."""
PROBE = ("INFO", "redlock")
"""The proxy answers this itself, for any user that has logged in."""


class Spares:
    def __init__(self, connect: Callable[[], Awaitable[AbstractConnection]]) -> None:
        self._connect = connect
        self._idle: list[Line] = []
        self._wanted: deque[tuple[Crowd, Turn]] = deque()
        self._opening: set[asyncio.Task[None]] = set()
        self._lent = 0
        """The number of spares that crowds are using."""
        self._paused_until = now()
        self._is_trim_due = False
        self._next_purge = now()
        # A crowd of waiters must not keep the loop busy with handshakes.
        self._handshakes = asyncio.Semaphore(MAX_OPENING)

    @contextlib.contextmanager
    def for_wait(self) -> Iterator[Line]:
        """Lends a connection to a request with WAIT, which cannot do without. It is closed unless that succeeds."""
        line = self._take_idle() or Line(self._connect_in_turn)
        try:
            yield line
        except BaseException:
            line.close()
            raise
        self._keep(line)

    def lend(self) -> Line | None:
        """Returns a spare that is already open, if there is one. The caller must `give_back`."""
        line = self._take_idle()
        if line:
            self._lent += 1
        return line

    def give_back(self, line: Line) -> None:
        self._lent -= 1
        self._keep(line)

    def want(self, crowd: Crowd, turn: Turn) -> None:
        """Completes `turn` with the next spare, if its crowd is still slow by then."""
        self._wanted.append((crowd, turn))
        self._serve()

    def purge(self) -> None:
        """Closes the idle connections after a proxy has failed, since they may lead to it too."""
        if now() >= self._next_purge:
            self._next_purge = now() + PURGE_PAUSE
            self._close_idle(keep=0)

    async def open(self) -> Line:
        """Returns a connection that has had a reply: a proxy that is full or frozen accepts connections too."""
        line = Line(self._connect)
        try:
            await line.send(TIMEOUT, lambda: PROBE)
        except BaseException:
            line.close()
            raise
        return line

    def _serve(self) -> None:
        while self._has_demand() and (line := self.lend()):
            _, turn = self._wanted.popleft()
            turn.set_result(line)
        if not self._has_demand() or now() < self._paused_until:
            return

        # Few are opened until that works, since a lookup that hangs blocks a thread.
        # One alone might reach a frozen proxy.
        allowed = min(len(self._wanted), self._lent + 2, MAX_OPENING, MAX_LENT - self._lent)
        while len(self._opening) < allowed:
            self._opening.add(asyncio.create_task(self._open_one(), context=contextvars.Context()))

    def _has_demand(self) -> bool:
        while self._wanted:
            crowd, turn = self._wanted[0]
            if crowd.is_slow and not turn.done():
                return True
            self._wanted.popleft()
        return False

    async def _open_one(self) -> None:
        line = None
        try:
            with contextlib.suppress(Unsent, redis.RedisError):
                line = await self.open()
        finally:
            self._opening.discard(asyncio.current_task())

        if line:
            self._keep(line)
        else:
            self._paused_until = now() + (BRIEF_PAUSE if self._lent or self._idle else OPENING_PAUSE)

    async def _connect_in_turn(self) -> AbstractConnection:
        async with self._handshakes:
            return await self._connect()

    def _take_idle(self) -> Line | None:
        while self._idle:
            if (line := self._idle.pop()).is_open:
                return line
        return None

    def _keep(self, line: Line) -> None:
        self._idle.insert(0, line)
        self._serve()
        if len(self._idle) > IDLE_CONNECTIONS and not self._is_trim_due:
            self._is_trim_due = True
            asyncio.get_running_loop().call_later(TRIM_DELAY, self._trim, context=contextvars.Context())

    def _trim(self) -> None:
        self._is_trim_due = False
        self._close_idle(keep=IDLE_CONNECTIONS)

    def _close_idle(self, keep: int) -> None:
        while len(self._idle) > keep:
            self._idle.pop().close()
