"""The package's clock. Locks expire in real time, even while a test has frozen the application's clock."""

import functools
import time

# freezegun replaces `time.monotonic`, and every module's aliases of it, but does not look into a partial.
_monotonic = functools.partial(time.monotonic)


def now() -> float:
    """Returns a monotonic time, which on Linux includes the time that the machine was suspended."""
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return _monotonic() if clock is None else time.clock_gettime(clock)
