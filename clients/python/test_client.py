"""Runs against the proxies in PROXIES. tests/conformance covers the faults."""

import asyncio
import os
import unittest

from redis import ResponseError
from redlock_proxy import Client, Lost, NotAcquired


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

    def test_leaving_a_lost_lock_raises(self) -> None:
        with self.assertRaises(Lost), self.one.lock("py:lost") as term:
            self.one.close()
            self.assertTrue(term.wait_lost())
