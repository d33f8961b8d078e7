"""The package's own event loop, which the application can neither block nor break by forking."""

import asyncio
import contextlib
import os
import selectors
import socket
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")


class Loop(asyncio.SelectorEventLoop):
    """Runs on a thread of its own, from its creation until `end`."""

    def __init__(self) -> None:
        # An epoll instance would be shared with forked children.
        self._sockets = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        super().__init__(self._sockets)
        self._thread = threading.Thread(target=self.run_forever, name="redlock-proxy", daemon=True)
        self._thread.start()

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """Resolves without an executor, since those refuse all work once the main thread has returned."""
        found: Future[Any] = Future()
        resolve = _reporting(found, lambda: socket.getaddrinfo(host, port, **options))
        try:
            threading.Thread(target=resolve, daemon=True).start()
        except RuntimeError:  # The interpreter is exiting.
            resolve()
        return await asyncio.wrap_future(found)

    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    def end(self) -> None:
        self.call_soon_threadsafe(self.stop)
        self._thread.join()
        self.close()

    def disown(self) -> None:
        """Lets go of the parent's sockets in a forked child, which must neither write to them nor keep them open."""
        self.set_exception_handler(lambda *_: None)
        with open(os.devnull, "rb+", buffering=0) as nothing:
            for descriptor in list(self._sockets.get_map() or ()):
                with contextlib.suppress(OSError):
                    os.dup2(nothing.fileno(), descriptor, inheritable=False)  # type: ignore[arg-type]


def _reporting(outcome: Future[T], work: Callable[[], T]) -> Callable[[], None]:
    def run() -> None:
        try:
            outcome.set_result(work())
        except Exception as error:  # noqa: BLE001, since the caller raises it
            outcome.set_exception(error)

    outcome.set_running_or_notify_cancel()
    return run
