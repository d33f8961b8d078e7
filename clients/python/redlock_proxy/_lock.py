"""Locks as `with` blocks, and which blocks may share one term."""

import asyncio
import functools
import inspect
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import AsyncContextDecorator, ContextDecorator
from contextvars import ContextVar
from dataclasses import dataclass
from types import FrameType
from typing import TYPE_CHECKING, Any, cast

from ._pairing import Pairing, pair, paired
from ._request import Request
from ._term import FencedTerm, Lost, Term
from ._threads import DONE, Outcome

if TYPE_CHECKING:
    from . import Client


@dataclass(eq=False)
class Block:
    """One run of a `with` block."""

    lock: Lock | None
    """None once the block is left: contexts still list it then, and must not keep the client alive."""
    term: Term
    runner: object
    """The task or thread that has entered it."""
    frame: FrameType | None
    """The frame of the `with` statement, until the block is left."""
    guard: object = None
    """Closes the block if its `with` statement ends without having done so."""

    def open(self) -> Term:
        assert self.lock
        self.term._blocks.add(id(self))
        self.lock._open[self] = None
        # The blocks of other runners stay, since asgiref copies a thread's context back to the task that awaits it.
        _entered.set((*[block for block in _entered.get() if block.frame], self))
        return self.term._deliver()

    def close(self) -> Outcome[None]:
        """Ends the term unless another block needs it. A second call completes one that was interrupted."""
        if lock := self.lock:
            lock._open.pop(self, None)
        self.term._blocks.discard(id(self))
        released = DONE if self.term._blocks else self.term._end()
        self.frame = self.guard = self.lock = None
        return released

    def leave(self, error: type[BaseException] | None) -> tuple[Outcome[None], Lost | None]:
        """Returns the release, and what to raise after it."""
        lost = None
        try:
            if error is None:
                self.term._check_at_end()
        except Lost as raised:
            lost = raised
        finally:
            released = self.close()
        return released, lost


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


async def _await_release(released: Outcome[None], lost: Lost | None) -> None:
    await released.result_async()
    if lost:
        raise lost


def _deferred_body_error(kind: str) -> TypeError:
    remedy = "use a `with` block inside it"
    if kind == "coroutine":
        remedy = f"put the lock directly on the `async def`, below its other decorators, or {remedy}"
    return TypeError(f"this {kind} would run after the call has returned, without the lock: {remedy}")


def _require_finished[R](result: R) -> R:
    """Rejects the result of a decorated call if its work is still to run. Not every callable shows that beforehand."""
    if inspect.iscoroutine(result):
        result.close()
        raise _deferred_body_error("coroutine")
    if inspect.isgenerator(result):
        result.close()
        raise _deferred_body_error("generator")
    # `contextmanager` and `asynccontextmanager` hide their generators in these classes.
    if inspect.isasyncgen(result) or isinstance(result, ContextDecorator | AsyncContextDecorator):
        raise _deferred_body_error("generator")
    return result


class Lock:
    """Entering raises NotAcquired after the wait, and leaving raises Lost if the lock ended early."""

    _term_type = Term

    # Without the quotes, `inspect.signature` would fail on a name that only type checkers import.
    def __init__(self, client: "Client", request: Request) -> None:  # noqa: UP037
        self._client = client
        self._request = request
        self._open: dict[Block, None] = {}

    def acquire(self) -> Term:
        """Takes the lock until the term's `release`. Unlike a block, this is not re-entrant."""
        term = self._new_term()
        try:
            term._begin().result()
            return term._deliver()
        except BaseException as error:
            term._end()
            term._add_cause(error)
            raise

    async def acquire_async(self) -> Term:
        """Like `acquire`, for asyncio."""
        term = self._new_term()
        try:
            await term._begin().result_async()
            return term._deliver()
        except BaseException as error:
            term._end()
            term._add_cause(error)
            raise

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Decorates a `def` or an `async def`, so that each call runs in a block of this lock."""
        is_async = inspect.iscoroutinefunction(function)
        # A wrapper may run the body to its end, so only its result can tell.
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise _deferred_body_error("generator")

        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return _require_finished(function(*args, **kwargs))

        async def locked_async(*args: P.args, **kwargs: P.kwargs) -> Any:
            async with self:
                return _require_finished(await cast(Any, function(*args, **kwargs)))

        wrapper: Any = locked_async if is_async else locked
        return functools.wraps(function)(wrapper)

    def __enter__(self) -> Term:
        block = self._new_block(sys._getframe(1))
        try:
            block.term._begin().result()
            return block.open()
        except BaseException as error:
            block.close()
            block.term._add_cause(error)
            raise

    async def __aenter__(self) -> Term:
        block = self._new_block(sys._getframe(1))
        try:
            await block.term._begin().result_async()
            return block.open()
        except BaseException as error:
            block.close()
            block.term._add_cause(error)
            raise

    @paired()
    def __exit__(self, error: type[BaseException] | None, *_: object, _pairing: Pairing | None = None) -> None:
        released, lost = (self._paired_block(_pairing) or self._likely_block(sys._getframe(1))).leave(error)
        released.wait()
        if lost:
            raise lost

    def _aexit_eagerly(
        self, error: type[BaseException] | None, *_: object, _pairing: Pairing
    ) -> Coroutine[Any, Any, None]:
        """`async with` drops its exit method before it awaits the result, and the block would count as abandoned."""
        block = self._paired_block(_pairing) or self._likely_block(sys._getframe(1))
        return _await_release(*block.leave(error))

    @paired(in_statement=_aexit_eagerly)
    async def __aexit__(self, error: type[BaseException] | None, *_: object, _pairing: Pairing | None = None) -> None:
        block = self._paired_block(_pairing) or self._likely_block(sys._getframe(1))
        await _await_release(*block.leave(error))

    def _new_term(self) -> Term:
        return self._client._new_term(self._term_type, self._request)

    def _new_block(self, frame: FrameType) -> Block:
        term = outer.term if (outer := self._outer_block()) else self._new_term()
        block = Block(self, term, _runner(), frame)
        pair(block)
        return block

    def _outer_block(self) -> Block | None:
        # Joining a block would skip the check of the token.
        if self._request.token is not None:
            return None
        for block in reversed(_enclosing()):
            other, is_own = block.term._request, not block.term._is_inherited
            is_same_client = (lock := block.lock) and lock._client is self._client
            if is_same_client and set(other.keys) == set(self._request.keys) and is_own:
                if other.mode != self._request.mode:
                    raise RuntimeError("this thread or task already holds the lock with other options")
                return block
        return None

    def _paired_block(self, pairing: Pairing | None) -> Block | None:
        # A block may also be left and entered again by hand, inside its statement.
        return pairing.block if pairing and pairing.block in self._open else None

    def _likely_block(self, frame: FrameType) -> Block:
        """Returns the block for an exit method that was called by hand.

        If neither the frame nor the context tells, it is the oldest: of two terms of an exclusive lock, that is lost.
        """
        blocks = list(self._open)
        found = [it for it in blocks if it.frame is frame] or [it for it in _enclosing() if it.lock is self]
        return found[-1] if found else ([it for it in blocks if not it.guard] or blocks)[0]


class FencedLock(Lock):
    """A lock whose terms have a fencing token."""

    _term_type = FencedTerm

    if TYPE_CHECKING:

        def acquire(self) -> FencedTerm: ...
        async def acquire_async(self) -> FencedTerm: ...
        def __enter__(self) -> FencedTerm: ...
        async def __aenter__(self) -> FencedTerm: ...
