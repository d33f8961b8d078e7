"""Runs against the proxies in PROXIES. tests/conformance covers the faults."""

import asyncio
import contextlib
import contextvars
import functools
import gc
import inspect
import itertools
import logging
import os
import subprocess
import sys
import textwrap
import threading
import tracemalloc
import unittest
import uuid
import warnings
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any
from unittest import mock

import redis
from asgiref.sync import sync_to_async
from redis import ResponseError
from redlock_proxy import Client, Lock, Lost, NotAcquired, Term


@contextlib.contextmanager
def managed() -> Iterator[None]:
    yield


@contextlib.asynccontextmanager
async def managed_async() -> AsyncIterator[None]:
    yield


class Locks(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.one, self.other = (Client(*os.environ["PROXIES"].split(",")) for _ in range(2))
        self.addCleanup(self.one.close)
        self.addCleanup(self.other.close)

    def test_a_lock_is_reentrant_and_outlives_its_ttl(self) -> None:
        with self.one.lock("py:a", "py:b", ttl=3) as outer:
            with self.one.lock("py:b", "py:a", wait=0) as inner:
                self.assertIs(inner, outer)
            with self.assertRaises(NotAcquired), self.other.lock("py:b", wait=4):
                pass
        self.assertRaises(Lost, outer.check)
        with self.other.lock("py:b", wait=0):
            pass

    def test_modes(self) -> None:
        with self.one.lock("py:read", shared=True), self.other.lock("py:read", shared=True, wait=0):
            self.assertRaises(RuntimeError, self.one.lock("py:read").__enter__)
        with self.one.lock("py:pool", permits=2), self.other.lock("py:pool", permits=2, wait=0):
            self.assertRaises(ResponseError, self.one.lock("py:bad", ttl=0).__enter__)

    def test_followers_see_each_leader(self) -> None:
        leaders = self.other.observe("py:leader")
        self.assertIsNone(next(leaders))
        with self.one.campaign("py:leader", "host:1#a") as first:
            self.assertEqual(next(leaders), "host:1#a")
        with self.other.campaign("py:leader", "host:2") as second:
            self.assertEqual(next(leaders), "host:2")
            self.assertGreater(second.fence or 0, first.fence or 0)

    async def test_another_task_waits_and_can_be_cancelled(self) -> None:
        async def lead() -> None:
            async with self.one.campaign("py:task", "other"):
                pass

        async with self.one.campaign("py:task", "me") as term, self.one.campaign("py:task", "me"):
            with self.assertRaises(TimeoutError):
                await asyncio.wait_for(asyncio.create_task(lead()), 0.3)
            self.assertEqual(await anext(self.one.observe_async("py:task")), "me")
        await term.lost()
        await asyncio.wait_for(lead(), 10)

    def test_the_signature_of_a_lock_can_be_inspected(self) -> None:
        self.assertIn("client", inspect.signature(Lock).parameters)

    def test_leaving_a_lost_lock_raises(self) -> None:
        with self.assertRaises(Lost), self.one.lock("py:lost") as term:
            self.one.close()
            self.assertTrue(term.wait_lost())

    def assert_free(self, key: str) -> None:
        self.other.lock(key, wait=20).acquire().release()

    def test_a_lock_is_taken_and_released_without_a_block(self) -> None:
        self.assertIsNone(self.other.leader("py:apart"))
        term = self.one.campaign("py:apart", "me").acquire()
        self.assertEqual(self.other.leader("py:apart"), "me")
        self.assertRaises(NotAcquired, self.one.lock("py:apart", wait=0).acquire)
        with ThreadPoolExecutor() as pool:
            pool.submit(term.release).result()
        term.release()
        self.assertIsNone(self.other.leader("py:apart"))
        term = self.one.lock("py:apart", fence=True).acquire()
        self.one.close()
        self.assertRaisesRegex(Lost, "the client was closed", term.release)

    def test_a_duration_may_be_a_timedelta(self) -> None:
        day, brief = timedelta(days=1), timedelta(milliseconds=50)
        with self.one.lock("py:delta", ttl=2 * day, hold_at_most=day) as term:
            self.assertTrue(day / 2 < timedelta(seconds=term.validity) <= day)
            self.assertFalse(term.wait_lost(brief))
            self.assertRaises(NotAcquired, self.other.lock("py:delta", wait=brief).acquire)
        with self.one.campaign("py:delta", "me", ttl=day) as term:
            self.assertTrue(day / 2 < timedelta(seconds=term.validity) <= day)
        self.assertRaisesRegex(ValueError, "above 0", self.one.lock, "py:delta", hold_at_most=timedelta(0))

    async def test_a_wait_of_none_lasts_until_the_release(self) -> None:
        async with self.one.lock("py:none"):
            waiter = asyncio.create_task(self.other.lock("py:none", ttl=2, wait=None).acquire_async())
            done, _ = await asyncio.wait([waiter], timeout=1)
            self.assertFalse(done)
        await (await waiter).release_async()

    def test_a_decorated_function_runs_under_the_lock(self) -> None:
        @self.one.lock("py:decorated", wait=0)
        def countdown(number: int) -> int:
            """Its help."""
            self.assertRaises(NotAcquired, self.other.lock("py:decorated", wait=0).acquire)
            return 1 + countdown(number=number - 1) if number else 0

        self.assertEqual((countdown(2), countdown.__doc__), (2, "Its help."))
        self.assert_free("py:decorated")

    async def test_a_decorated_coroutine_function_runs_under_the_lock(self) -> None:
        steps = []

        @self.one.lock("py:coroutine")
        async def work(number: int) -> int:
            steps.append("begins")
            self.assertIsNotNone(await self.other.leader_async("py:coroutine"))
            steps.append("ends")
            return number

        self.assertTrue(inspect.iscoroutinefunction(work))
        self.assertEqual(await asyncio.gather(*map(work, range(3))), [0, 1, 2])
        self.assertEqual(steps, ["begins", "ends"] * 3)

    def test_a_generator_cannot_be_decorated(self) -> None:
        def rows() -> Iterator[None]:
            yield

        async def rows_async() -> AsyncIterator[None]:
            yield

        for function in rows, rows_async:
            self.assertRaisesRegex(TypeError, "generator", self.one.lock("py:generator"), function)

    def test_a_wrapped_body_is_rejected_only_if_it_would_run_later(self) -> None:
        async def work() -> None: ...

        @functools.wraps(work)
        def logged() -> Any:
            return work()

        functions: list[Any] = [logged, staticmethod(work), managed, managed_async]
        for function in functions:
            self.assertRaisesRegex(TypeError, "`with` block inside", self.one.lock("py:wrapped")(function))

        @functools.wraps(work)
        def finished() -> None:
            asyncio.run(work())

        self.one.lock("py:wrapped")(finished)()

    async def test_a_result_that_runs_later_is_closed_and_rejected(self) -> None:
        class Job:
            async def __call__(self) -> None: ...

        async def rows_async() -> AsyncIterator[None]:
            yield

        async def forward(result: object) -> object:
            return result

        lock, coroutine, generator = self.one.lock("py:later"), Job()(), (row for row in "ab")
        self.assertRaisesRegex(TypeError, "directly on the `async def`", lock(Job()))
        for result in coroutine, generator, rows_async(), managed(), managed_async():
            self.assertRaisesRegex(TypeError, "`with` block inside", lock(lambda it: it), result)
            with self.assertRaisesRegex(TypeError, "`with` block inside"):
                await lock(forward)(result)
        self.assertEqual(inspect.getcoroutinestate(coroutine), inspect.CORO_CLOSED)
        self.assertEqual(list(generator), [])
        self.assert_free("py:later")

    def test_the_decorator_needs_its_parentheses(self) -> None:
        self.assertRaisesRegex(TypeError, "As a decorator", self.one.lock, lambda: None)

    async def test_a_resume_that_is_cancelled_after_its_confirmation_releases_nothing(self) -> None:
        async def interrupted_async(outcome: Any) -> None:
            outcome.wait()
            raise asyncio.CancelledError

        def interrupted(outcome: Any) -> None:
            outcome.wait()
            raise KeyboardInterrupt

        token = self.other.lock("py:cancelled").acquire().detach()
        lock = self.one.resume("py:cancelled", token=token)
        with mock.patch.multiple("redlock_proxy._threads.Outcome", result=interrupted, result_async=interrupted_async):
            for take in lock.acquire, lock.__enter__:
                self.assertRaises(KeyboardInterrupt, take)
            for take_async in lock.acquire_async, lock.__aenter__:
                with self.assertRaises(asyncio.CancelledError):
                    await take_async()

        # This waits for the releases in flight.
        self.one.close()
        self.other.resume("py:cancelled", token=token).acquire().release()
        self.assert_free("py:cancelled")

    def test_a_term_that_blocks_share_cannot_be_detached(self) -> None:
        with self.one.lock("py:sharers") as outer:
            with self.one.lock("py:sharers") as inner:
                self.assertRaisesRegex(RuntimeError, "outermost", inner.detach)
            outer.detach()

    def test_a_refused_resume_does_not_give_its_ttl_to_some_keys(self) -> None:
        token = self.one.lock("py:some", ttl=60).acquire().detach()
        self.assertRaises(Lost, self.one.resume("py:some", "py:rest", token=token, ttl=3600).acquire)
        operator: Any = self.enterContext(redis.Redis.from_url(os.environ["PROXIES"].split(",")[0], protocol=2))
        fields = operator.execute_command("RINSPECT", "py:some")
        self.assertLessEqual(fields[fields.index(b"ttl") + 1], 60_000)

    def test_a_token_may_be_bytes_and_have_any_whitespace_before_its_fence(self) -> None:
        first = self.one.campaign("py:forms", "step 1").acquire()
        token = first.detach()
        forms: list[str | bytes] = [token.encode(), *(token.replace("\n", space) for space in (" ", "\t", " \r\n "))]
        for form in forms:
            term = self.one.resume("py:forms", token=form).acquire()
            self.assertEqual((term.fence, term.detach()), (first.fence, token))
        self.assertRaisesRegex(TypeError, "the token is NoneType", self.one.resume, "py:forms", token=None)

    def test_a_detached_lock_outlives_its_block_and_its_client(self) -> None:
        with self.one.lock("py:detached", fence=True) as first:
            token = first.detach()
            self.assertRaisesRegex(Lost, "was detached", first.detach)
        first.release()
        self.one.close()
        with self.other.resume("py:detached", token=token, ttl=timedelta(minutes=1)) as second:
            self.assertEqual(second.fence, first.fence)
        self.assert_free("py:detached")

    def test_a_resumed_block_is_joined_only_in_its_own_mode_and_joins_none(self) -> None:
        for shared in False, True:
            token = self.one.lock("py:resumed", shared=shared).acquire().detach()
            with self.one.resume("py:resumed", token=token) as outer:
                with self.one.lock("py:resumed", shared=shared, wait=0) as inner:
                    self.assertIs(inner, outer)
                self.assertRaises(RuntimeError, self.one.lock("py:resumed", shared=not shared, wait=0).__enter__)
                self.assertRaises(Lost, self.one.resume("py:resumed", token=f"x{token}").__enter__)

    def test_a_lost_lock_cannot_be_detached(self) -> None:
        term = self.one.lock("py:late", ttl=60, hold_at_most=2).acquire()
        term.wait_lost()
        self.assertRaisesRegex(Lost, "may be held", term.detach)
        self.assert_free("py:late")

    def test_a_block_belongs_to_its_context_and_may_end_on_any_thread(self) -> None:
        exclusive, pair = self.one.lock("py:halves", wait=0), self.one.lock("py:pair", permits=2)

        @contextlib.contextmanager
        def dependency(lock: Lock) -> Iterator[Term]:
            with lock as term:
                yield term

        with ThreadPoolExecutor(1) as pool:

            def enter(block: contextlib.AbstractContextManager[Term]) -> Term:
                return pool.submit(contextvars.copy_context().run, block.__enter__).result()

            enter(first := dependency(exclusive))
            self.assertRaises(NotAcquired, enter, dependency(exclusive))
            first.__exit__(None, None, None)
            self.assert_free("py:halves")
            blocks = [dependency(pair), dependency(pair)]
            terms = [enter(block) for block in blocks]
            blocks[1].__exit__(None, None, None)
            self.assertEqual([term.held for term in terms], [True, False])

    def test_a_lock_outlives_the_blocks_that_have_joined_it(self) -> None:
        with contextlib.ExitStack() as inner:
            with self.one.lock("py:joined"):
                term = inner.enter_context(self.one.lock("py:joined"))
            self.assertTrue(term.held)
        self.assert_free("py:joined")

    async def test_a_generator_that_is_dropped_releases_its_lock(self) -> None:
        async def rows() -> AsyncIterator[None]:
            async with self.one.lock("py:rows", ttl=60):
                yield

        async for _ in rows():
            break
        await asyncio.to_thread(self.assert_free, "py:rows")

    async def test_a_key_that_cannot_be_encoded_fails_alone(self) -> None:
        async def take(key: Any) -> None:
            async with asyncio.timeout(60), self.one.lock(key, wait=20):
                pass

        keys = ["py:before", uuid.uuid4(), "py:between", "caf\udce9", "py:after"]
        errors = await asyncio.gather(*map(take, keys), return_exceptions=True)
        self.assertEqual([it and type(it) for it in errors], [None, redis.DataError, None, UnicodeEncodeError, None])

    async def test_a_reply_that_cannot_be_decoded_fails_alone(self) -> None:
        with contextlib.closing(Client(*os.environ["PROXIES"].split(","), encoding="latin-1")) as latin:
            async with latin.campaign("py:latin", "café"):
                reads = map(self.one.leader_async, ["py:latin", "py:nobody"])
                bad, good = await asyncio.gather(*reads, return_exceptions=True)
        self.assertIsInstance(bad, redis.RedisError)
        self.assertIsNone(good)

    async def test_a_lock_is_reentrant_after_sync_to_async(self) -> None:
        def take_another() -> None:
            with self.one.lock("py:another"):
                pass

        async with self.one.lock("py:asgiref") as outer:
            await sync_to_async(take_another)()
            async with self.one.lock("py:asgiref", wait=0) as inner:
                self.assertIs(inner, outer)

    async def test_each_exit_stack_releases_its_own_permit(self) -> None:
        lock, stacks = self.one.lock("py:stacks", permits=4), [contextlib.AsyncExitStack() for _ in range(4)]
        terms = [await asyncio.to_thread(stack.enter_context, lock) for stack in stacks[:2]]
        terms += [await asyncio.create_task(stack.enter_async_context(lock)) for stack in stacks[2:]]
        while stacks:
            await stacks.pop().pop_all().aclose()
            self.assertEqual([term for term in terms if term.held], terms[: len(stacks)])

    def test_an_interrupt_at_any_point_leaves_no_lock(self) -> None:
        def interrupt(_frame: object, event: str, _argument: object) -> None:
            # Signal handlers run when a function starts, and after a call into C.
            if event in ("call", "c_return") and next(events) == point:
                raise KeyboardInterrupt

        # A notebook keeps the traceback, and with it the frames.
        kept: list[BaseException] = []
        self.one.leader("py:connect")
        for point in itertools.count():
            events, lock = itertools.count(), self.one.lock(f"py:interrupt:{point}", ttl=60)
            try:
                sys.setprofile(interrupt)
                with lock, lock:
                    pass
                sys.setprofile(None)
            except KeyboardInterrupt as error:
                kept.append(error)
            if next(events) <= point:
                break
        self.assertGreater(len(kept), 50)
        for each in range(point):
            self.assert_free(f"py:interrupt:{each}")

    def test_the_garbage_collector_ends_no_block_early(self) -> None:
        def rows(_cycle: object) -> Iterator[None]:
            with self.one.lock("py:cycle") as term:
                try:
                    yield
                finally:
                    was_held.append(term.held)

        was_held: list[bool] = []
        cycle: list[Iterator[None]] = []
        cycle.append(rows(cycle))
        next(cycle[0])
        del cycle
        terms = [self.one.lock("py:manual").__enter__(), contextlib.ExitStack().enter_context(self.one.lock("py:kept"))]
        gc.collect()
        self.assert_free("py:cycle")
        self.assertEqual(was_held + [term.held for term in terms], [True] * 3)

    async def test_polling_for_a_loss_takes_no_memory(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        term = await self.one.lock("py:poll").acquire_async()
        tracemalloc.start()
        for _ in range(1000):
            await asyncio.gather(asyncio.wait_for(term.lost(), 0.0001), return_exceptions=True)
        gc.collect()
        grown, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        await term.release_async()
        self.assertLess(grown / 1000, 100)

    async def test_waiters_outlast_a_full_queue_and_end_with_the_client(self) -> None:
        async def wait(client: Client) -> None:
            async with client.lock("py:queue"):
                pass

        async with self.one.lock("py:queue"):
            # The proxy has room for 20.
            with self.assertLogs("redlock_proxy") as logs:
                closed, waiters = asyncio.create_task(wait(self.other)), [wait(self.one) for _ in range(25)]
                served = asyncio.gather(*waiters)
                while not any("max number of waiters" in line for line in logs.output) and not served.done():
                    await asyncio.sleep(0.05)
            self.other.close()
            with self.assertRaises(redis.ConnectionError):
                await closed
        await served

    async def test_a_lock_can_be_mocked(self) -> None:
        lock = self.one.lock("py:mocked")
        for fake in mock.create_autospec(Lock, instance=True), mock.create_autospec(lock), mock.MagicMock(Lock):
            with fake:
                async with fake:
                    pass
            fake.__aexit__.assert_awaited_once()
        for autospec in None, True:
            with mock.patch.object(Lock, "__aenter__"), mock.patch.object(Lock, "__aexit__", autospec=autospec) as end:
                async with lock:
                    pass
            end.assert_awaited_once()

    def faulty(self, fault: str, word: str) -> tuple[str, Callable[[], None]]:
        """Starts tests/conformance/faulty.py. Returns its URL, and a function that lets the replies pass."""
        words = [sys.executable, "faulty.py", fault, word]
        relay = self.enterContext(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        assert relay.stdout
        return relay.stdout.readline().strip(), lambda: print(file=relay.stdin, flush=True)

    def client(self, *urls: str) -> Client:
        return self.enterContext(contextlib.closing(Client(*urls)))

    async def test_a_wait_ends_while_the_proxy_is_silent_and_leaves_no_lock(self) -> None:
        async def give_up(word: str, key: str) -> None:
            url, resume = self.faulty("hold", word)
            with self.assertRaisesRegex(redis.TimeoutError, "no reply"):
                await self.client(url).lock(key, ttl=60, wait=1).acquire_async()
            self.assertFalse(longer.done())
            resume()

        async with self.one.lock("py:taken"):
            longer = asyncio.create_task(self.other.lock("py:taken", wait=8).acquire_async())
            await asyncio.gather(give_up("RLOCK", "py:silent"), give_up("WAIT", "py:taken"))
            longer.cancel()
        self.assert_free("py:silent")

    def test_a_short_wait_gets_past_a_silent_proxy(self) -> None:
        for shared in False, True:
            url, resume = self.faulty("hold", "RLOCK")
            with self.client(url, os.environ["PROXIES"]).lock("py:past", ttl=60, wait=0.001, shared=shared):
                resume()
            self.assert_free("py:past")

    def test_the_next_call_gets_past_two_silent_proxies(self) -> None:
        url, _ = self.faulty("hold", "")
        lock = self.client(url, url, os.environ["PROXIES"]).lock("py:third", wait=0.001, shared=True)
        self.assertRaises(redis.TimeoutError, lock.acquire)
        lock.acquire().release()

    async def test_one_try_ends_although_every_proxy_drains(self) -> None:
        url, _ = self.faulty("drain", "RLOCK")
        with self.assertRaisesRegex(ResponseError, "shutting down"):
            await asyncio.wait_for(self.client(url).lock("py:drained", wait=0).acquire_async(), 60)

    async def test_a_blocked_log_handler_delays_no_news_of_a_loss(self) -> None:
        def block(_: logging.LogRecord) -> bool:
            is_blocked.set()
            resumed.wait(30)
            is_blocked.clear()
            return False

        is_blocked, resumed = threading.Event(), threading.Event()
        url, _ = self.faulty("drop", "EXTEND")
        term = await self.client(url).lock("py:logged", ttl=4).acquire_async()
        self.enterContext(mock.patch.object(logging.getLogger("redlock_proxy"), "filters", [block]))
        self.addCleanup(resumed.set)
        for news in asyncio.as_completed([term.lost(), asyncio.to_thread(term.wait_lost)]):
            await news
        self.assertRaises(Lost, term.release)
        self.assertTrue(is_blocked.is_set())

    async def test_readers_share_a_connection_if_no_other_can_be_opened(self) -> None:
        url, _ = self.faulty("refuse", "UNLOCK")
        lock = self.client(url).lock("py:refused", wait=0, shared=True)
        lock.acquire().release()
        with self.assertNoLogs("redlock_proxy"):
            for term in await asyncio.gather(*(lock.acquire_async() for _ in range(8))):
                term.release()

    def test_no_client_info_is_sent(self) -> None:
        url, _ = self.faulty("hold", "SETINFO")
        self.client(url).lock("py:handshake", wait=0).acquire().release()

    def take_over(self, key: str, term: Term) -> None:
        operator: Any = self.enterContext(redis.Redis.from_url(os.environ["PROXIES"], protocol=2))
        self.assertTrue(operator.execute_command("RLOCK", key, 60_000, "OWNER", term.owner, "TAKEOVER", "WAIT", 2_000))

    def test_a_broken_lock_is_reported(self) -> None:
        for keys in ["py:broken"], ["py:broken:a", "py:broken:b"]:
            with self.assertLogs("redlock_proxy") as logs, self.one.lock(*keys, ttl=60) as term:
                self.take_over(keys[0], term)
            self.assertTrue(term.broken)
            self.assertRegex(logs.output[-1], "py:broken.* was broken")
        term = self.one.lock("py:broken:renewed", ttl=6).acquire()
        self.take_over("py:broken:renewed", term)
        self.assertTrue(term.wait_lost() and term.broken)

    def test_the_other_keys_of_a_lost_lock_are_released(self) -> None:
        term = self.one.lock("py:rest:a", "py:rest:b", ttl=15).acquire()
        self.take_over("py:rest:a", term)
        term.wait_lost()
        self.assertRaises(Lost, term.release)
        self.other.lock("py:rest:b", wait=5).acquire().release()

    def test_an_ordinary_or_repeated_release_reports_no_broken_lock(self) -> None:
        url, _ = self.faulty("drop", "UNLOCK")
        for client in self.one, self.client(url):
            with client.lock("py:whole:a", "py:whole:b") as term:
                pass
            self.assertFalse(term.broken)

    def test_a_missing_certificate_is_named(self) -> None:
        lock = self.client("rediss://127.0.0.1:0/?ca_file=/missing").lock("py:missing", wait=0)
        self.assertRaisesRegex(ValueError, "ca_file /missing", lock.acquire)

    def test_a_plus_sign_in_the_path_of_a_certificate_is_no_space(self) -> None:
        lock = self.client("rediss://127.0.0.1:0/?ca_file=/a+b%20c").lock("py:plus", wait=0)
        self.assertRaisesRegex(ValueError, r"ca_file /a\+b c", lock.acquire)

    def test_a_time_in_the_place_of_a_key_warns(self) -> None:
        number: Any = 30
        with warnings.catch_warnings(record=True, action="always") as caught:
            for keys in ["a", number], ["a", "30"], [number], [number, number + 1]:
                self.one.lock(*keys)
        self.assertEqual([it.filename for it in caught if "ttl=" in str(it.message)], [__file__])


class Processes(unittest.TestCase):
    def run_program(self, source: str, prelude: str = "", stderr: str = "") -> None:
        start = f"{prelude}\nimport os, sys\nfrom redlock_proxy import *\nlocks = Client(sys.argv[1])\n"
        url = os.environ["PROXIES"].replace("127.0.0.1", "localhost")
        words = [sys.executable, "-Wignore::DeprecationWarning", "-c", start + textwrap.dedent(source), url]
        done = subprocess.run(words, capture_output=True, text=True, timeout=120)
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "done\n", stderr))

    def test_forked_children_leave_their_parent_alone(self) -> None:
        self.run_program("""
            import gc
            with locks.lock("py:parent", ttl=6) as term:
                for takes_a_lock in True, False:
                    if os.fork() == 0:
                        assert not term.held
                        if takes_a_lock:
                            with locks.lock("py:child"):
                                gc.collect()
                        sys.exit(0)
                    assert os.wait()[1] == 0
                assert not term.wait_lost(6)
            print("done")
        """)

    def test_a_thread_connects_after_the_main_thread_has_returned(self) -> None:
        self.run_program("""
            import threading
            def work():
                threading.main_thread().join()
                with locks.lock("py:late", wait=0):
                    print("done")
            threading.Thread(target=work).start()
        """)

    def test_gevent_neither_sees_the_loop_nor_blocks_it(self) -> None:
        source = """
            import asyncio, gevent
            def take(client):
                with client.lock("py:gevent"):
                    return "done"
            with locks.lock("py:gevent", ttl=6):
                assert asyncio._get_running_loop() is None
                waiters = [gevent.spawn(take, client) for client in (locks, Client(sys.argv[1]))]
                assert not gevent.wait(waiters, timeout=0.2)
                monkey.get_original("time", "sleep")(6)
            print(*{waiter.get() for waiter in waiters})
            locks.close()
        """
        self.run_program(source, prelude="from gevent import monkey; monkey.patch_all()")

    def test_under_eventlet_a_block_ends_after_its_release(self) -> None:
        source = """
            eventlet.monkey_patch()
            for _ in range(40):
                with locks.lock("py:eventlet", wait=0):
                    pass
            locks.close()
            print("done")
        """
        # eventlet announces its own deprecation. Its resolver would query a name server.
        prelude = "import os, warnings; warnings.simplefilter('ignore'); os.environ['EVENTLET_NO_GREENDNS'] = 'yes'"
        for start in f"{prelude}; import eventlet", f"{prelude}; import eventlet; eventlet.monkey_patch()":
            # eventlet complains of a mutex that it cannot patch, even without the package.
            control = [sys.executable, "-c", f"{start}; eventlet.monkey_patch()"]
            self.run_program(source, start, subprocess.run(control, capture_output=True, text=True, check=True).stderr)

    def test_freezegun_stops_neither_timeouts_nor_renewals(self) -> None:
        self.run_program("""
            import freezegun
            with freezegun.freeze_time("2020-01-01"), locks.lock("py:frozen", ttl=4) as term:
                assert not term.wait_lost(4)
            print("done")
        """)

    def test_a_lock_ends_while_a_mac_sleeps(self) -> None:
        # The clocks of macOS, as in its clock_gettime(3). `time.monotonic` stops during sleep.
        self.run_program("""
            import contextlib, threading, time
            sys.platform, slept, read = "darwin", 0, time.clock_gettime
            del time.CLOCK_BOOTTIME
            counts_sleep = time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC_RAW
            time.clock_gettime = lambda clock: read(clock) + slept * (clock in counts_sleep)
            term = locks.lock("py:mac", ttl=60).acquire()
            threading.Timer(0.2, globals().update, [{"slept": 60}]).start()
            assert term.wait_lost(10) and term.validity == 0
            with contextlib.suppress(Lost):
                term.release()
            print("done")
        """)

    def test_a_dropped_client_closes_after_its_last_lock(self) -> None:
        source = """
            import contextvars, gc, time
            def resources():
                gc.collect()
                return [len(os.listdir(f"/proc/self/{kind}")) for kind in ("task", "fd")]
            def use(client):
                variable.set(client)
                with client.lock("py:dropped:a"), client.lock("py:dropped:b"):
                    variable.set(None)
                return client.lock("py:dropped", wait=0).acquire()
            variable = contextvars.ContextVar("client")
            locks.leader("py:dropped")
            before = resources()
            for _ in range(3):
                term = use(Client(sys.argv[1]))
                gc.collect()
                assert not term.wait_lost(0.1)
                term.release()
            while any(now > then for now, then in zip(resources(), before)):
                time.sleep(0.1)
            print("done")
        """
        self.run_program(source)
        self.run_program(source, prelude="from gevent import monkey; monkey.patch_all()")
