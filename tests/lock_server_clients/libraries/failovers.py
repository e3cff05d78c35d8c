"""Runs `programs/Failovers.java` on a group: first a healthy one, and then one whose leaders are killed.

Usage: python3 failovers.py WORK
"""

import asyncio
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

from programs import JAVA, REPLY_TIMEOUT
from servers import running, status

KILLS = 5
THREADS = 8
LOG = "failovers.log"


async def replicated_client_keeps_its_master(servers, ask):
    term = int(await status(await servers.leader(), "term"))
    reply = " ".join(await ask("watch", *servers.addresses))
    # Redisson tells of these only in its log.
    log = (servers.work / LOG).read_text()
    masters, changes = log.count(" is the master"), log.count(" has been changed to ")
    # An overloaded machine can cause an election.
    elections = int(await status(await servers.leader(), "term")) - term
    is_right = masters == 1 and changes <= elections and not reply.startswith("error")
    return is_right, f"replicated client: {masters} master, {changes} changes, {elections} elections, {reply:.300}"


async def no_lock_is_stuck_after_kills(servers, ask):
    stuck, totals, kills = set(), [0, 0, 0], 0
    while kills < KILLS:
        await servers.choose_sides()
        await ask("start", *servers.sides)
        # The node of a client must survive, also if it has been elected meanwhile.
        if (leader := await servers.leader()) not in servers.sides:
            servers.kill(leader)
            kills += 1
            await servers.leader()
        numbers = list(map(int, await ask("stop")))
        totals = [total + number for total, number in zip(totals, numbers)]
        stuck.update(numbers[len(totals) :])
        if leader not in servers.processes:
            servers.start(leader)
    grants, errors, second_holders = totals
    counts = f"{grants} grants, {errors} errors, {second_holders} second holders"
    return not stuck and not second_holders, f"{KILLS} kills: {len(stuck)} of {THREADS} threads stuck; {counts}"


async def main(work):
    with open(work / LOG, "w") as log:
        command = [*JAVA, "-cp", f"{work}/java/lib/*", work / "programs/Failovers.java"]
        process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=log)

    async def ask(*words):
        process.stdin.write(f"{' '.join(words)}\n".encode())
        reply = await asyncio.wait_for(process.stdout.readline(), REPLY_TIMEOUT)
        if not reply:
            raise RuntimeError(f"the program has ended: see {log.name}")
        return reply.decode().split()

    try:
        async with running("group", work) as servers:
            tests = [replicated_client_keeps_its_master, no_lock_is_stuck_after_kills]
            outcomes = [await test(servers, ask) for test in tests]
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
    passed = sum(is_right for is_right, _ in outcomes)
    print(f"{passed} passed, {len(outcomes) - passed} failed", *(text for _, text in outcomes), sep="; ")
    return 0 if passed == len(outcomes) else 1


if __name__ == "__main__":
    sys.exit(asyncio.run(main(Path(sys.argv[1]).resolve())))
