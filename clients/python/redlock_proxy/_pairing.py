"""Pairs each `__exit__` with its `__enter__`, on a lock that many blocks share.

The protocol passes nothing from one to the other. But `with` and ExitStack look `__exit__` up just before they call
`__enter__`, and keep the result until the block ends. So each such lookup returns a new callable, for one block.

An interrupt can arrive before the first line of `__exit__`, where no `try` catches it. The `with` statement then
drops that callable, which a weak reference reports.
"""

import dis
import functools
import sys
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from types import FrameType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from ._lock import Block

_WITH_OPCODE = dis.opmap["LOAD_SPECIAL"]


@dataclass
class Pairing:
    frame: FrameType | None
    """The frame that has looked `__exit__` up, until it calls `__enter__`."""
    is_statement: bool
    block: Block | None = None


_latest: ContextVar[weakref.ref[functools.partial[Any]]] = ContextVar("redlock_proxy.latest_exit")


def paired[Method: Callable[..., Any]](in_statement: Callable[..., Any] | None = None) -> Callable[[Method], Method]:
    """Gives an exit method the argument `_pairing`, unless it is called by hand. `with` prefers `in_statement`."""

    def decorate(method: Method) -> Method:
        return cast(Method, _PairedExit(method, in_statement or method))

    return decorate


def pair(block: Block) -> None:
    """Gives `block` to the exit method that its frame has just looked up, if any."""
    latest = _latest.get(None)
    leave = latest() if latest else None
    if not leave or (pairing := leave.keywords["_pairing"]).frame is not block.frame:
        return

    def close_if_abandoned(_: object) -> None:
        # The garbage collector also calls this for a suspended generator, which has yet to run its cleanup.
        if sys._getframe().f_back is block.frame:
            block.close()

    pairing.frame, pairing.block = None, block
    # A program may drop an ExitStack in order to keep its lock.
    if pairing.is_statement:
        block.guard = weakref.ref(leave, close_if_abandoned)


def _outside_helpers(frame: FrameType) -> FrameType:
    """Skips the private functions through which ExitStack looks a method up."""
    is_library = frame.f_globals.get("__name__") in ("contextlib", "inspect")
    is_helper = is_library and frame.f_code.co_name.startswith("_")
    return _outside_helpers(frame.f_back) if is_helper and frame.f_back else frame


class _PairedExit:
    """Passes for the function that it wraps, which `unittest.mock` inspects to choose the kind of a mock."""

    __class__ = FunctionType  # type: ignore[assignment]

    def __init__(self, method: Callable[..., Any], in_statement: Callable[..., Any]) -> None:
        self._method = method
        self._in_statement = in_statement

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __call__(self, *arguments: object) -> Any:
        return self._method(*arguments)

    def __get__(self, lock: object, _: object = None) -> Callable[..., Any]:
        caller = sys._getframe(1)
        is_statement = caller.f_code.co_code[caller.f_lasti] == _WITH_OPCODE
        frame = caller if is_statement else _outside_helpers(caller)
        function = self._in_statement if is_statement else self._method
        method = function if lock is None else MethodType(function, lock)
        is_by_hand = lock is not None and not is_statement and frame is caller
        if is_by_hand:
            return method

        # A partial has no frame of its own, so no traceback keeps it alive.
        leave = functools.partial(method, _pairing=Pairing(frame, is_statement))
        _latest.set(weakref.ref(leave))
        return leave
