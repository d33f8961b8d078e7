"""Each recipe of docs/recipes.md keeps two hosts apart for longer than its ttl.

Shell and Python are read from the page. Go, Java and PHP stand in the files here, which the suite's
`manual::` compares with the page. The ttls are those of the page, so all tests run side by side, and mostly sleep.
"""

import itertools
import signal
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shop import Shop, Transactions
from world import HERE, JOB, PATIENCE_S, UNUSED, World, block, signal_tree, until

TESTS = []
OPENING = threading.Lock()

CUSTOMERS_SALE = "handle('ann', lambda lock: take_one())"
STOCK_SALE = "assert sell('hat', 1, lambda: True)"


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
    shop = Shop(world)

    def writes(app: str) -> bool:
        fence = (world.folder / f"{app}.fence").read_text().strip()
        view = f"os.environ['REDLOCK_FENCE'] = '{fence}'\nwith as_leader(): record()"
        before = shop.writers()
        for transactions in Transactions:
            shop.start(f"{app}-writer", "leader.py", view, transactions).wait(PATIENCE_S)
        added = len(shop.writers()) - len(before)
        assert added in (0, len(Transactions)), "the result depends on the open transaction"
        return added > 0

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
    world.expect("a begins", "a drains", "a ends", "b begins", "a-writer Lost", "a-writer Lost")


def start_leader(shop: Shop, transactions: Transactions, stall: str) -> None:
    """Gives both hosts a server that writes twice, and starts it on a, where it runs `stall` in between."""
    view = f"""with as_leader():
    record()
    if os.environ['APP'] == 'a':
        {stall}
    record()"""
    (shop.world.folder / "server.py").write_text(shop.program("leader.py", view, transactions))
    shop.world.install("server", 'echo $$ >"../$APP.pid"; exec python ../server.py')
    shop.world.start("a", block("leader.sh"))


def only_the_successor_commits(shop: Shop) -> None:
    """While a is suspended, b takes over and commits. Then a resumes, and cannot commit."""
    world = shop.world
    world.start("b", block("leader.sh"))
    world.exits("b")
    assert shop.writers() == ["b", "b"]
    # Only the server resumes, so that `run` cannot terminate it before it tries to commit.
    signal_tree(int((world.folder / "a.pid").read_text()), signal.SIGCONT)
    world.let_end("a")
    world.sees("a is rolled back")
    assert shop.writers() == ["b", "b"]


def suspend_an_idle_leader(world: World, transactions: Transactions) -> None:
    shop = Shop(world)
    start_leader(shop, transactions, "pause()")
    world.sees("a begins")
    signal_tree(world.processes["a"].pid, signal.SIGSTOP)
    only_the_successor_commits(shop)


@test
def a_leader_suspended_in_its_block_is_replaced(world: World) -> None:
    suspend_an_idle_leader(world, Transactions.AUTOCOMMIT)


@test
def a_leader_suspended_in_an_atomic_request_is_replaced(world: World) -> None:
    suspend_an_idle_leader(world, Transactions.ATOMIC_REQUESTS)


@test
def a_leader_suspended_before_a_large_result_is_replaced(world: World) -> None:
    shop = Shop(world)
    # The advisory lock delays the result, which exceeds the socket buffers, until the leader is suspended.
    shop.column("SELECT pg_advisory_lock(1)")
    query = "SELECT repeat('x', 50000000) FROM pg_advisory_xact_lock(1)"
    start_leader(shop, Transactions.ATOMIC_REQUESTS, f"execute({query!r})")
    until("a has sent its query", lambda: shop.waits_for("a", "advisory"))
    signal_tree(world.processes["a"].pid, signal.SIGSTOP)
    shop.column("SELECT pg_advisory_unlock(1)")
    until("the result is stalled", lambda: shop.waits_for("a", "ClientWrite"))
    only_the_successor_commits(shop)


@test
def a_nightly_job_is_taken_over_and_succeeds_once(world):
    command = block("crontab").split(maxsplit=5)[5]
    world.install("report")
    b_waits_for_a(world, lambda app: world.start(app, command))
    world.finish("a", 3)
    world.finish("b")

    late = world.start("a", command)
    until("the late host has skipped it", lambda: late.poll() is not None)
    assert late.poll() == 75, f"it exits with {late.poll()}"
    world.expect("a begins", "a ends", "b begins", "b ends")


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
    shop = Shop(world)

    def start(app, customer="ann"):
        shop.start(app, "customer.py", f"handle('{customer}', lambda lock: pause())", Transactions.AUTOCOMMIT)

    b_waits_for_a(world, start)
    start("b2", "ben")
    for app in ("b2", "a", "b"):
        world.finish(app)
    world.expect("a begins", "b2 begins", "b2 ends", "a ends", "b begins", "b ends")


@test
def a_customers_job_commits_before_the_next_reads(world: World) -> None:
    shop = Shop(world)
    shop.restock(2)
    shop.start("a", "customer.py", f"{CUSTOMERS_SALE}\npause()", Transactions.ATOMIC_REQUESTS)
    world.sees("a begins")
    # b sells after a's `handle` has returned, and before a's request commits.
    shop.start("b", "customer.py", CUSTOMERS_SALE, Transactions.ATOMIC_REQUESTS)
    shop.wait_until_blocked_or_done("b")
    world.finish("a")
    world.exits("b")
    assert shop.stock() == 0, "a sale is lost"


def concurrent_sales_lose_nothing(world: World, recipe: str, sale: str) -> None:
    shop = Shop(world)
    workers, requests = 4, 25
    for modes in itertools.combinations_with_replacement(Transactions, 2):
        shop.restock(len(world.hosts) * workers * requests)
        for host, transactions in zip(world.hosts, modes, strict=True):
            # The sleep stands for the rendering of a page.
            shop.start(host, recipe, f"{sale}\nimport time; time.sleep(0.01)", transactions, workers, requests)
        for host in world.hosts:
            world.exits(host)
        assert shop.stock() == 0, f"{shop.stock()} sales are lost with {modes}"


@test
def concurrent_jobs_of_a_customer_lose_nothing(world: World) -> None:
    concurrent_sales_lose_nothing(world, "customer.py", CUSTOMERS_SALE)


@test
def concurrent_sales_from_stock_lose_nothing(world: World) -> None:
    concurrent_sales_lose_nothing(world, "stock.py", STOCK_SALE)


@test
def the_last_in_stock_is_sold_once_though_a_lock_is_lost(world):
    shop = Shop(world)
    shop.restock(1)

    def start(app):
        view = "note('sells' if sell('hat', 1, pause) else 'declines')"
        shop.start(app, "stock.py", view, Transactions.AUTOCOMMIT)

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
def a_seller_suspended_in_an_atomic_request_is_rolled_back(world: World) -> None:
    shop = Shop(world)
    shop.restock(10)
    seller = shop.start("a", "stock.py", "sell('hat', 3, pause)", Transactions.ATOMIC_REQUESTS)
    world.sees("a begins")
    seller.send_signal(signal.SIGSTOP)
    shop.start("b", "stock.py", "assert sell('hat', 2, lambda: True)", Transactions.ATOMIC_REQUESTS)
    world.exits("b")
    seller.send_signal(signal.SIGCONT)
    world.finish("a", 1)
    world.expect("a begins", "a ends", "a is rolled back")
    assert shop.stock() == 8


@test
def a_deadlock_between_a_row_and_a_lock_rolls_one_seller_back(world: World) -> None:
    shop = Shop(world)
    shop.restock(10)
    shop.start("a", "stock.py", f"{STOCK_SALE}\npause()\n{STOCK_SALE}", Transactions.ATOMIC_REQUESTS)
    world.sees("a begins")
    # b takes the lock and waits for a's row. Then a waits for the lock.
    shop.start("b", "stock.py", STOCK_SALE, Transactions.ATOMIC_REQUESTS)
    shop.wait_until_blocked_or_done("b")
    world.finish("a", 1)
    world.exits("b")
    world.expect("a begins", "a ends", "a is rolled back")
    assert shop.stock() == 9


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
