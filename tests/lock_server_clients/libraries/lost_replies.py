"""Loses the reply to each library's release. If the client repeats the release, the next holder has to keep its lock.

Usage: python3 lost_replies.py WORK [MODE]     server, or control (a Redis)
"""

import asyncio
import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from cases import CASES, PERMITS, SHEDLOCK_DEFAULTS
from programs import Client, Failure, LibraryError, program
from scenario import TTL, check, title
from servers import HOST, running


class Relay:
    """Stands between a client and the server. It breaks the connection at the first reply for which `loses_reply` says so."""

    def __init__(self, server):
        self.server, self.loses_reply = server, None
        self.deciding, self.has_lost = asyncio.Lock(), asyncio.Event()

    async def listen(self):
        self.listener = await asyncio.start_server(self.serve, HOST, 0)
        return f"{HOST}:{self.listener.sockets[0].getsockname()[1]}"

    async def serve(self, from_client, to_client):
        with suppress(OSError, asyncio.CancelledError):
            from_server, to_server = await asyncio.open_connection(*self.server.split(":"))
            await asyncio.gather(self.pass_commands(from_client, to_server), self.pass_replies(from_server, to_client))
        to_client.close()

    async def pass_commands(self, reader, writer):
        while commands := await reader.read(1 << 16):
            # The two commands of Redisson's probe arrive in segments of their own.
            first, second, rest = commands.partition(b"*4\r\n$7\r\nWAITAOF")
            writer.write(first)
            if second:
                await asyncio.sleep(1)
                writer.write(second + rest)
        writer.close()

    async def pass_replies(self, reader, writer):
        while replies := await reader.read(1 << 16):
            async with self.deciding:
                if self.loses_reply and not self.has_lost.is_set() and await self.loses_reply():
                    self.has_lost.set()
                    break
            writer.write(replies)
        writer.close()


async def has_second_holder(case, port, server):
    number = CASES.index(case)

    async def client(role, kind, side=0, address=server):
        client = Client(role, kind)
        await client.open(port, case.library, f"lock-{number}", TTL, side, [address], case.client)
        return client

    relay = Relay(server)
    holder = await client("holder", case.kind, 1 + number, await relay.listen())
    others = [await client("other holder", case.kind) for _ in range(PERMITS - 1) if case.kind.endswith("semaphore")]
    successor, contender = await client("successor", case.rival_kind), await client("contender", case.kind)
    for each in [holder, *others]:
        check(await each.ask("try"), f"the {each.role} was refused a free lock")
    # A release may take several commands. The one that counts lets the successor in.
    relay.loses_reply = lambda: successor.ask("try")
    with suppress(LibraryError):
        await holder.ask("release")
    async with relay.deciding:
        check(relay.has_lost.is_set(), "no reply was lost")
    return await contender.ask("try")


async def main(work, mode="server"):
    # The lock of portalocker is a subscription, which no other connection can end.
    cases, failed = [case for case in CASES if case.client == "plain" and case.library != "portalocker"], 0
    if mode == "server":
        # With replicas, Redisson probes for `WAIT`. On a Redis it finds one, and then repeats a release.
        cases += [case for case in CASES if case.client == "replicated" and case.kind == "semaphore"]
    async with running(mode, work) as servers, AsyncExitStack() as stack:
        ports = {language: await stack.enter_async_context(program(work, language)) for language in {case.program for case in cases}}
        for case in cases:
            try:
                twice = await has_second_holder(case, ports[case.program], servers.addresses[0])
                outcome = "a second holder" if twice else "one holder"
                # It releases with `DEL`, as the manual warns, and so shows that this test can fail.
                check(twice == (case == SHEDLOCK_DEFAULTS), outcome)
                print(f"PASS {title(mode, case)}: {outcome}", flush=True)
            except Failure as failure:
                failed += 1
                print(f"FAIL {title(mode, case)}: {failure}", flush=True)
    print(f"{len(cases) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(Path(sys.argv[1]).resolve(), *sys.argv[2:])))
