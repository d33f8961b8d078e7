"""Locks as `with` blocks, and which blocks may share one term."""

import asyncio
import sys
import threading
from contextvars import ContextVar
from dataclasses import dataclass
from types import FrameType
from typing import TYPE_CHECKING

from ._request import Request
from ._term import FencedTerm, Term

if TYPE_CHECKING:
    from . import Client


@dataclass(eq=False)
class Block:
    """A `with` block that has been entered."""

    lock: "Lock"
    term: Term
    runner: object
    """The task or thread that has entered it."""
    frame: FrameType | None
    """The frame of the `with` statement, until the block is left."""
    sharers: set["Block"]
    """The open blocks of the term."""


_entered: ContextVar[tuple[Block, ...]] = ContextVar("redlock_proxy.entered", default=())


def _runner() -> object:
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:
        return threading.current_thread()


def _enclosing() -> list[Block]:
    """Returns the blocks around the caller. A pool's thread serves many contexts, and a context has many tasks."""
    runner = _runner()
    return [block for block in _entered.get() if block.frame and block.runner is runner]


class Lock:
    """Entering raises NotAcquired after the wait, and leaving raises Lost if the lock ended early."""

    _term_type = Term

    def __init__(self, client: "Client", request: Request) -> None:
        self._client = client
        self._request = request
        self._open: list[Block] = []

    def acquire(self) -> Term:
        """Takes the lock until the term's `release`. Unlike a block, this is not re-entrant."""
        term = self._new_term()
        with term._entering(term._end):
            term._granted.result()
        return term

    async def acquire_async(self) -> Term:
        """Like `acquire`, for asyncio."""
        term = self._new_term()
        with term._entering(term._end):
            await asyncio.wrap_future(term._granted)
        return term

    def __enter__(self) -> Term:
        frame = sys._getframe(1)
        if outer := self._outer_block():
            return self._enter(outer.term, frame, outer.sharers)
        return self._enter(self.acquire(), frame, set())

    async def __aenter__(self) -> Term:
        frame = sys._getframe(1)
        if outer := self._outer_block():
            return self._enter(outer.term, frame, outer.sharers)
        return self._enter(await self.acquire_async(), frame, set())

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        term, is_last = self._leave(sys._getframe(1))
        try:
            if error is None:
                term._check_at_end()
        finally:
            if is_last:
                term._end().result()

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        term, is_last = self._leave(sys._getframe(1))
        try:
            if error is None:
                term._check_at_end()
        finally:
            if is_last:
                await asyncio.wrap_future(term._end())

    def _new_term(self) -> Term:
        return self._client._start(self._term_type, self._request)

    def _outer_block(self) -> Block | None:
        for block in _enclosing():
            other, is_own = block.lock._request, not block.term._is_inherited
            if block.lock._client is self._client and set(other.keys) == set(self._request.keys) and is_own:
                if other.mode != self._request.mode:
                    raise RuntimeError("this thread or task already holds the lock with other options")
                block.term.check()
                return block
        return None

    def _enter(self, term: Term, frame: FrameType, sharers: set[Block]) -> Term:
        block = Block(self, term, _runner(), frame, sharers)
        sharers.add(block)
        self._open.append(block)
        _entered.set((*_enclosing(), block))
        return term

    def _leave(self, frame: FrameType) -> tuple[Term, bool]:
        """Returns the block's term, and whether no other block needs it.

        A generator may leave its block on another thread or task, but keeps its frame. An ExitStack has other frames.
        If neither tells, the oldest block is safe: of two terms of an exclusive lock, it has the one that is lost.
        """
        blocks = list(self._open)
        found = [it for it in blocks if it.frame is frame] or [it for it in _enclosing() if it.lock is self]
        block = found[-1] if found else blocks[0]
        self._open.remove(block)
        block.frame = None
        block.sharers.discard(block)
        return block.term, not block.sharers


class FencedLock(Lock):
    """A lock whose terms have a fencing token."""

    _term_type = FencedTerm

    if TYPE_CHECKING:

        def acquire(self) -> FencedTerm: ...
        async def acquire_async(self) -> FencedTerm: ...
        def __enter__(self) -> FencedTerm: ...
        async def __aenter__(self) -> FencedTerm: ...
