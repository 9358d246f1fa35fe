"""The load program of the Python client, as chaos-tests/tests/it/client_faults.rs describes it.

Usage: python_load.py blocking|async EVENTS_PER_S QUERIES_PER_S
"""

import asyncio
import itertools
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from docent_client import AsyncClient, BatchingOptions, Client

TICK_S = 0.01
# Enough for the queries that wait while a node hangs or a leader is elected.
MAX_QUERY_THREADS = 500


class ThreadedClient:
    """Gives the blocking client the interface of the other one, with a thread for each query."""

    def __init__(self, batching):
        self._client = Client(batching=batching)
        self._threads = ThreadPoolExecutor(MAX_QUERY_THREADS)

    async def track(self, *arguments, **options):
        self._client.track(*arguments, **options)

    async def recommend(self, user_id, n):
        return await asyncio.wrap_future(self._threads.submit(self._client.recommend, user_id, n=n))

    async def close(self):
        self._client.close()


class Load:
    def __init__(self, client_class):
        self.event_count = 0
        self.answered_count = 0
        self.errors = []
        self.is_stopped = False
        batching = BatchingOptions(on_error=lambda failures: self.errors.append(repr(failures[0].error)))
        self.client = client_class(batching=batching)

    def print_report(self):
        report = {"events": self.event_count, "queries": self.answered_count, "errors": self.errors}
        print(json.dumps(report), flush=True)

    def answer_input(self):
        for _ in sys.stdin:
            self.print_report()
        self.is_stopped = True

    async def numbers_at_rate(self, per_s):
        started = time.monotonic()
        for number in itertools.count():
            while time.monotonic() < started + number / per_s:
                await asyncio.sleep(TICK_S)
            if self.is_stopped:
                return
            yield number

    async def send_events(self, per_s):
        async for number in self.numbers_at_rate(per_s):
            try:
                await self.client.track(f"u{number % 100}", f"i{number % 400}", "click", value=number)
            except Exception as error:
                self.errors.append(repr(error))
            self.event_count += 1

    async def send_query(self, number):
        try:
            await self.client.recommend(f"u{number % 100}", n=10)
            self.answered_count += 1
        except Exception as error:
            self.errors.append(repr(error))


async def main():
    load = Load({"blocking": ThreadedClient, "async": AsyncClient}[sys.argv[1]])
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.to_thread(load.answer_input))
        tasks.create_task(load.send_events(float(sys.argv[2])))
        async for number in load.numbers_at_rate(float(sys.argv[3])):
            tasks.create_task(load.send_query(number))
    await load.client.close()
    load.print_report()


asyncio.run(main())
