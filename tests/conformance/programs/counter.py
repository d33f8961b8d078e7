"""A counter that loses updates unless its callers exclude each other, and the client that the applications share."""

import os
import time
from pathlib import Path

from redlock_proxy import Client

locks = Client(os.environ["PROXIES"])


def increment(name: str) -> None:
    counter = Path(f"{name}.count")
    before = int(counter.read_text() or 0)
    time.sleep(0.002)
    counter.write_text(str(before + 1))
    with open(f"{name}.tally", "a") as tally:
        tally.write(".")
