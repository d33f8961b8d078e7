"""The package's clock. Locks expire in real time, even while a test has frozen the application's clock."""

import functools
import math
import sys
import time
from datetime import timedelta

# freezegun replaces `time.monotonic`, and every module's aliases of it, but does not look into a partial.
_monotonic = functools.partial(time.monotonic)


def now() -> float:
    """Returns a monotonic time. On Linux and macOS, unlike `time.monotonic`, it counts while the machine sleeps."""
    clock = getattr(time, "CLOCK_MONOTONIC_RAW" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)
    return _monotonic() if clock is None else time.clock_gettime(clock)


def seconds(duration: float | timedelta | None) -> float:
    """Converts a duration of the interface, in which None is no limit."""
    if duration is None:
        return math.inf
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
