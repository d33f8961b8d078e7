"""Each recipe of docs/recipes.md keeps two hosts apart for longer than its ttl.

Shell, Python and SQL are read from the page. Go, Java and PHP stand in the files here, which the suite's
`manual::` compares with the page. The ttls are those of the page, so all tests run side by side, and mostly sleep.
"""

import sqlite3
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from world import HERE, JOB, UNUSED, World, block, until

TESTS = []
OPENING = threading.Lock()


def test(function):
    TESTS.append(function)
    return function


def b_waits_for_a(world, start):
    start("a")
    world.sees("a begins")
    start("b")
    world.kept_out("b")
    world.outlast()
    world.expect("a begins")


@test
def leader_hands_over_and_its_late_write_is_refused(world):
    db = sqlite3.connect(":memory:")
    db.executescript("CREATE TABLE leader (fence BIGINT); INSERT INTO leader VALUES (0)")

    def writes(app):
        fence = int((world.folder / f"{app}.fence").read_text())
        return db.execute(block("leader.sql"), {"fence": fence}).rowcount == 1

    world.install("server", f'echo "$REDLOCK_FENCE" >"../$APP.fence"; trap "./note drains" TERM\n{JOB}')
    b_waits_for_a(world, lambda app: world.start(app, block("leader.sh")))
    assert writes("a") and writes("a")
    # A rolling update: the new pod is ready, so the old one is told to end.
    assert (world.folder / "b/waiting").exists() and not (world.folder / "a/waiting").exists()
    world.processes["a"].terminate()
    world.sees("a drains")
    world.finish("a")
    world.sees("b begins")
    world.expect("a begins", "a drains", "a ends", "b begins")
    assert writes("b") and not writes("a")


@test
def cron_runs_a_quick_job_once_in_its_slot(world):
    command = block("crontab").split(maxsplit=5)[5]
    world.install("report", "./note reports")
    began = time.monotonic()
    world.start("a", command)
    world.sees("a reports")
    while "b reports" not in world.journal():
        late = world.start("b", command)
        until("b has asked", lambda: late.poll() is not None or "b reports" in world.journal())
        assert late.poll() in (None, 75), f"b exits with {late.poll()}"
        time.sleep(1)
    # A slow machine only makes it later.
    assert time.monotonic() - began >= 55, "b has reported in the same slot"
    world.exits("a")


@test
def ci_jobs_run_one_after_the_other(world):
    world.install("deploy")
    b_waits_for_a(world, lambda app: world.start(app, block("ci.sh")))
    world.finish("a", 3)
    world.finish("b")
    world.expect("a begins", "a ends", "b begins", "b ends")


@test
def no_host_serves_before_a_migration_has_succeeded(world):
    world.install("migrate")
    world.install("server", "./note serves")
    b_waits_for_a(world, lambda app: world.start(app, block("migrate.sh")))
    world.finish("a", 1)
    world.finish("b")
    world.expect("a begins", "a ends", "b begins", "b ends", "b serves")


def one_schedules(world, start):
    """Only a ticks, until it loses its proxy; from then on only b."""
    start("a")
    world.sees("a ticks")
    start("b")
    world.kept_out("b")
    world.outlast()
    assert set(world.journal()) == {"a ticks"} and len(world.journal()) > 1
    world.processes["a-proxy"].kill()
    until("b has ticked three times", lambda: world.journal().count("b ticks") >= 3)
    ticks = world.journal()
    assert ticks == sorted(ticks), "a keeps running concurrently with b"


@test
def celery_beat_schedules_on_one_host(world):
    for host in world.hosts:
        (world.folder / host / "tasks.py").symlink_to(HERE / "tasks.py")
    one_schedules(world, lambda app: world.start(app, block("beat.sh")))


@test
def apscheduler_schedules_on_one_host(world):
    call = "schedule(lambda lock: lock.check() or system('./note ticks'))"
    one_schedules(world, lambda app: world.start_python(app, block("schedule.py"), call))


@test
def gocron_schedules_on_one_host(world):
    one_schedules(world, lambda app: world.start(app, f"exec '{HERE}/gocron/build/replica'"))


@test
def quartz_schedules_on_one_host(world):
    one_schedules(world, lambda app: world.start(app, "exec java -XX:TieredStopAtLevel=1 -XX:-UsePerfData Replica"))


@test
def laravel_schedules_on_one_host(world):
    for host in world.hosts:
        (world.folder / host / "artisan").symlink_to(HERE / "laravel.php")
    one_schedules(world, lambda app: world.start(app, block("laravel.sh")))


@test
def the_sixth_export_waits_for_one_of_five(world):
    world.install("export")
    five = ("a1", "b2", "a3", "b4", "a5")
    for app in five:
        world.start(app, block("permits.sh"))
        world.sees(f"{app} begins")
    world.start("b6", block("permits.sh"))
    world.kept_out("b")
    world.outlast()
    world.finish("a3")
    world.sees("b6 begins")
    world.expect(*(f"{app} begins" for app in five), "a3 ends", "b6 begins")


@test
def only_jobs_of_one_customer_wait_for_each_other(world):
    def start(app, customer="ann"):
        world.start_python(app, block("customer.py"), f"handle('{customer}', lambda lock: system('./job'))")

    b_waits_for_a(world, start)
    start("b2", "ben")
    for app in ("b2", "a", "b"):
        world.finish(app)
    world.expect("a begins", "b2 begins", "b2 ends", "a ends", "b begins", "b ends")


@test
def the_last_in_stock_is_sold_once_though_a_lock_is_lost(world):
    db = sqlite3.connect(world.folder / "db")
    db.executescript("CREATE TABLE stock (item, count, fence BIGINT); INSERT INTO stock VALUES ('hat', 1, 0)")
    call = """import sqlite3
sold = sell(sqlite3.connect('../db', isolation_level=None), 'hat', lambda: system('./job') == 0)
system('./note sells' if sold else './note declines')"""

    def start(app):
        world.start_python(app, block("stock.py"), call)

    b_waits_for_a(world, start)
    world.break_lock("stock:hat")
    world.sees("b begins")
    # Both have read that one is left.
    world.finish("a")
    world.finish("b")
    start("a2")
    world.finish("a2")
    world.expect("a begins", "b begins", "a ends", "a declines", "b ends", "b sells", "a2 declines")


@test
def a_job_of_hours_outlives_its_first_proxy(world):
    world.install("backup")
    for host in world.hosts:
        world.start(host, "ip address add 10.0.0.11/32 dev lo && ip address add 10.0.0.12/32 dev lo")
        world.exits(host)
    world.start_proxy("a-11", "10.0.0.11:6379")
    world.start("a", block("hours.sh"))
    world.sees("a begins")
    for host in world.hosts:
        world.start_proxy(f"{host}-12", "10.0.0.12:6379")
    for proxy in ("a-11", "a-proxy"):
        world.processes[proxy].kill()
    world.outlast()
    world.start("b", block("hours.sh"))
    world.finish("b", 75)
    world.finish("a")
    world.expect("a begins", "a ends")


@test
def a_request_that_outlasts_its_lock_does_not_commit(world):
    request = f"exec php '{HERE}/request.php'"
    world.start("a", request)
    world.sees("a begins")
    world.start("b1", request)
    world.finish("b1")
    until("the lock has expired", lambda: world.inspect("cart:7")["state"] == "free")
    world.start("b", request)
    world.sees("b begins")
    world.finish("a")
    world.finish("b")
    world.expect("a begins", "b1 409", "b begins", "a ends", "a 503", "b ends", "b commits", "b 200")
    assert not world.held()


@test
def both_locks_keep_out_the_old_release_and_the_new(world):
    both = block("both.py")
    new = "\n".join(line for line in both.splitlines() if "old.lock" not in line)
    call = "import redis; write_report(redis.Redis(unix_socket_path='../upstream.sock'), lambda lock: system('./job'))"
    b_waits_for_a(world, lambda app: world.start_python(app, both if app == "a" else new, call))
    old = world.servers["upstream"].lock("report", timeout=600, blocking=False)
    assert not old.acquire()
    world.finish("a")
    world.sees("b begins")
    # The trap: the old release and the new one do not see each other.
    assert old.acquire()
    world.expect("a begins", "a ends", "b begins")


def attempt(function):
    """What went wrong, or None."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        world = World(Path(folder))
        try:
            with OPENING:
                world.open()
            function(world)
        except Exception:
            output = (world.folder / "output").read_text(errors="replace")
            return f"FAILED {function.__name__}\n{traceback.format_exc()}journal: {world.journal()}\n{output}"
        finally:
            world.close()


wanted = [each for each in TESTS if any(part in each.__name__ for part in sys.argv[1:] or [""])]
assert wanted, "no test is called so"
with ThreadPoolExecutor(len(wanted)) as pool:
    failures = list(filter(None, pool.map(attempt, wanted)))
if failures:
    sys.exit("\n".join(failures))
assert wanted != TESTS or not UNUSED, f"no test runs {UNUSED}"
print(f"{len(wanted)} recipes on two hosts")
