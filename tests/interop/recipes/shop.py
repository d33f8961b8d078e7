"""A PostgreSQL server for one world, and the Django processes that run a recipe against it.

The server runs on host `a`, whose processes connect over TCP. Host `b` and the test use its Unix socket.
"""

import enum
import subprocess
import textwrap

import psycopg

from world import HERE, World, block, until

# PostgreSQL refuses to run as root, which the tests are in their namespace.
UNPRIVILEGED = "unshare --map-user=nobody"
SCHEMA = """
CREATE TABLE leader (fence BIGINT);
INSERT INTO leader VALUES (0);
CREATE TABLE writes (app TEXT);
CREATE TABLE stock (item TEXT PRIMARY KEY, count INTEGER, fence BIGINT);
INSERT INTO stock VALUES ('hat', 0, 0)
"""
# The blocks of the page that each recipe needs before it.
PRELUDES = {"leader.py": ["head.py", "stalls.py"], "stock.py": ["head.py", "stalls.py"], "customer.py": ["head.py"]}


class Transactions(enum.Enum):
    AUTOCOMMIT = enum.auto()
    ATOMIC_REQUESTS = enum.auto()


class Shop:
    def __init__(self, world: World) -> None:
        self.world = world
        world.start("a-initdb", f"exec {UNPRIVILEGED} initdb --auth trust --username postgres --no-sync data >/dev/null")
        world.exits("a-initdb")
        # A killed server would leave its default kind of shared memory in /dev/shm.
        options = f"-h 127.0.0.1 -k '{world.folder}' -c fsync=off -c dynamic_shared_memory_type=mmap"
        world.start("a-postgres", f"exec {UNPRIVILEGED} postgres -D data {options}")
        until("PostgreSQL answers", self._connect)
        self._connection.execute(SCHEMA)

    def _connect(self) -> bool:
        assert self.world.processes["a-postgres"].poll() is None, "PostgreSQL has exited"
        try:
            self._connection = psycopg.connect(host=str(self.world.folder), user="postgres", autocommit=True)
        except psycopg.OperationalError:
            return False
        return True

    def program(self, recipe: str, view: str, transactions: Transactions, workers: int = 1, requests: int = 1) -> str:
        """A program in which each worker serves that many requests. `view` may use the recipe and application.py."""
        is_atomic = transactions is Transactions.ATOMIC_REQUESTS
        parts = [
            *map(block, [*PRELUDES[recipe], recipe]),
            f"import sys; sys.path.append({str(HERE)!r})",
            "from application import execute, note, pause, record, serve, take_one",
            f"def view():\n{textwrap.indent(view, '    ')}",
            f"serve(view, is_atomic={is_atomic}, workers={workers}, requests={requests})",
        ]
        return "\n".join(parts)

    def start(
        self, app: str, recipe: str, view: str, transactions: Transactions, workers: int = 1, requests: int = 1
    ) -> subprocess.Popen[bytes]:
        return self.world.start(app, self.program(recipe, view, transactions, workers, requests), "python")

    def column(self, query: str, *parameters: object) -> list[object]:
        return [row[0] for row in self._connection.execute(query, parameters)]

    def restock(self, count: int) -> None:
        self._connection.execute("UPDATE stock SET count = %s", [count])

    def stock(self) -> object:
        return self.column("SELECT count FROM stock")[0]

    def writers(self) -> list[object]:
        """The app of each committed `record()`."""
        return self.column("SELECT app FROM writes ORDER BY app")

    def waits_for(self, app: str, event: str) -> bool:
        return event in self.column("SELECT wait_event FROM pg_stat_activity WHERE application_name = %s", app)

    def wait_until_blocked_or_done(self, app: str) -> None:
        process = self.world.processes[app]
        until(f"{app} waits for a row or exits", lambda: self.waits_for(app, "transactionid") or process.poll() is not None)
