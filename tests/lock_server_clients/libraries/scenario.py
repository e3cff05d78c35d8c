"""Runs one scenario with each lock library: acquire, contend, renew past the first TTL, and release to a waiter.

Usage: python3 scenario.py WORK MODE...     server, group, control (a Redis)

WORK is the directory that `install.sh` has filled. TENURE_LIBRARIES, a regular expression, selects among the lines;
with it, the script also prints the errors that a failover causes.
All libraries run concurrently. In a group they share one SIGKILL of the leader, while all hold and wait.
"""

import asyncio
import os
import re
import sys
import time
from contextlib import AsyncExitStack
from pathlib import Path

from cases import CASES, PERMITS
from programs import Client, Failure, LibraryError, program
from servers import running

# All times are in seconds. The TTL is the default of Redisson's watchdog. With half of it, the renewal after one that
# has failed in the failover can come too late.
TTL = 30
# Between the renewals of a holder, and between the attempts of the contender.
INTERVAL = 1
POLL_INTERVAL = 0.2
# A failover lengthens a lock by the outage and up to 1 s. Symfony's semaphore rounds its times to seconds.
EXPIRY_MARGIN = 2
# Shorter than what is left of a renewed lock, so that an expiry can't pass for a release.
HAND_OVER_TIMEOUT = TTL / 3
# After a failover, a client may need this long to notice its broken connections.
RECONNECT_TIME = TTL / 2


def check(condition, failure):
    if not condition:
        raise Failure(failure)


class Scenario:
    """One case on one set of servers."""

    def __init__(self, case, servers, port, all_connected, first_ttl_over):
        self.case, self.servers, self.port = case, servers, port
        self.all_connected, self.first_ttl_over = all_connected, first_ttl_over
        self.version = "?"
        self.holders, self.tokens = [], []
        self.repeated = set()
        # A failure sets both, so that the other scenarios go on.
        self.connected, self.contended = asyncio.Event(), asyncio.Event()

    async def client(self, role, kind, side, suffix=""):
        case, servers = self.case, self.servers
        name = f"lock-{CASES.index(case)}{suffix}"
        addresses = [servers.sides[side % 2]] if case.client == "plain" else servers.addresses
        client = Client(role, kind)
        await client.open(self.port, case.library, name, TTL, side, addresses, case.client)
        self.version = client.version
        return client

    def admits(self, client):
        return self.case.admits(client.kind, [holder.kind for holder in self.holders])

    def granted(self, client):
        check(self.admits(client), f"the {client.role} has got a lock that is held")
        self.holders.append(client)
        if self.case.fenced:
            self.tokens.append(int(client.detail))
            check(self.tokens == sorted(set(self.tokens)), f"the tokens do not rise: {self.tokens}")

    async def attempt(self, client):
        """Tries to acquire, and checks the answer against the holders."""
        if await client.ask("try"):
            self.granted(client)
        else:
            check(not self.admits(client), f"the {client.role} was refused a free lock")

    async def release(self, client):
        self.holders.remove(client)
        check(await client.ask("release"), f"the {client.role} could not release")

    async def ask_across_failover(self, client, request):
        """Repeats a request that the failover has interrupted, as an application has to. Any other error is a failure."""
        while True:
            try:
                return await client.ask(request)
            except LibraryError as error:
                killed, recovered = self.servers.killed_at, self.servers.recovered_at
                if not killed or (recovered and time.monotonic() > recovered + RECONNECT_TIME):
                    raise
                self.repeated.add(request)
                if os.environ.get("TENURE_LIBRARIES"):
                    print(f"     {self.case.library}: {error}")
                await asyncio.sleep(POLL_INTERVAL)

    async def wait(self, waiter):
        while not await self.ask_across_failover(waiter, "try" if self.case.polls else "wait"):
            check(self.case.polls, "the waiter has given up")
            await asyncio.sleep(POLL_INTERVAL)
        self.granted(waiter)

    async def renew(self):
        while not self.first_ttl_over.is_set():
            await asyncio.sleep(INTERVAL)
            for holder in self.holders if self.case.renewal == "manual" else []:
                check(await self.ask_across_failover(holder, "renew"), "the holder could not renew")

    async def contend(self, contender):
        while not self.first_ttl_over.is_set():
            await asyncio.sleep(INTERVAL)
            check(not await self.ask_across_failover(contender, "try"), "the contender has got a lock that is held")
            self.contended.set()

    async def run(self):
        case = self.case
        count = PERMITS if case.admits(case.kind, [case.kind]) else 1
        contender = await self.client("contender", case.rival_kind, 1)
        waiter = await self.client("waiter", case.rival_kind, 1)
        holders = [await self.client("holder", case.kind, 0) for _ in range(count)]
        # Another lock is not renewed. Its expiry shows that the renewals are what keeps the first one.
        idlers = [await self.client("idle holder", case.kind, 0, "-idle") for _ in holders if case.renewal == "manual"]
        self.connected.set()
        await self.all_connected.wait()

        for holder in holders:
            await self.attempt(holder)
        await self.attempt(contender)
        for idler in idlers:
            check(await idler.ask("try"), "the idle holder was refused a free lock")

        waiting = asyncio.create_task(self.wait(waiter))
        holding = asyncio.gather(self.renew(), self.contend(contender))
        try:
            # The waiter can end first only by a failure.
            ended, _ = await asyncio.wait([waiting, holding], return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*ended)
            while waiter not in self.holders and not self.admits(waiter):
                await self.attempt(contender)
                await self.release(self.holders[0])
            await asyncio.wait([waiting], timeout=HAND_OVER_TIMEOUT)
            check(waiting.done(), "the waiter has not got the released lock")
            waiting.result()
        finally:
            waiting.cancel()
            holding.cancel()
            await asyncio.gather(waiting, holding, return_exceptions=True)

        await self.attempt(contender)
        await self.release(waiter)
        if contender not in self.holders:
            await self.attempt(contender)
        while self.holders:
            await self.release(self.holders[0])
        if idlers:
            # A side of its own makes it a new application, which in a group starts while a node is down.
            successor = await self.client("successor", case.rival_kind, 2, "-idle")
            check(await successor.ask("try"), "a lock that was not renewed has not expired")

    async def outcome(self):
        """Runs the scenario, and returns its line."""
        notes = []
        try:
            await self.run()
            verdict = "PASS"
        except (Failure, OSError) as error:
            verdict = "FAIL"
            notes.append(str(error))
        finally:
            self.connected.set()
            self.contended.set()
        if self.tokens:
            notes.append(f"tokens {self.tokens}")
        if self.repeated:
            notes.append(f"repeated after an error: {', '.join(sorted(self.repeated))}")
        return "; ".join([f"{verdict} {title(self.servers.mode, self.case, self.version)}", *notes])


def title(mode, case, version=""):
    watchdog = ", watchdog" if case.renewal == "watchdog" else ""
    client = "" if case.client == "plain" else f", {case.client} client"
    return f"{mode}: {case.program} {case.library} {version} ({case.kind}{watchdog}{client})"


def cases_of(mode):
    pattern = os.environ.get("TENURE_LIBRARIES", "")
    cases = [case for case in CASES if mode == "group" or case.client == "plain"]
    return [case for case in cases if re.search(pattern, title(mode, case))]


async def run_mode(mode, work, ports):
    async with running(mode, work) as servers:
        events = all_connected, first_ttl_over = asyncio.Event(), asyncio.Event()
        scenarios = [Scenario(case, servers, ports[case.program], *events) for case in cases_of(mode)]
        outcomes = asyncio.gather(*(scenario.outcome() for scenario in scenarios))
        # The JVM's start and hundreds of new connections would make other libraries time out on a busy machine.
        for scenario in scenarios:
            await scenario.connected.wait()
        all_connected.set()
        for scenario in scenarios:
            await scenario.contended.wait()
        if mode == "group":
            await servers.fail_over()
        # From here, so that a lock survives only by renewals at the new leader.
        await asyncio.sleep(TTL + EXPIRY_MARGIN)
        first_ttl_over.set()
        return await outcomes


async def main(work, modes):
    languages = sorted({case.program for mode in modes for case in cases_of(mode)})
    async with AsyncExitStack() as stack:
        ports = {language: await stack.enter_async_context(program(work, language)) for language in languages}
        outcomes = await asyncio.gather(*(run_mode(mode, work, ports) for mode in modes))
    lines = [line for outcome in outcomes for line in outcome]
    failed = sum(line.startswith("FAIL") for line in lines)
    print(*lines, f"libraries: {len(lines) - failed} passed, {failed} failed", sep="\n")
    if failed:
        print(f"the logs of the programs and servers are {work}/*.log")
    return 1 if failed or not lines else 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(Path(sys.argv[1]).resolve(), sys.argv[2:])))
