"""Runs `programs/Large.java` on each kind of server at once; in a group, through a follower.

Usage: python3 large.py WORK MODE...     server, group, control (a Redis)

TENURE_LARGE="READERS VALUES" replaces the sizes. Larger ones need an optimised build.
"""

import asyncio
import os
import sys
from asyncio.subprocess import PIPE, STDOUT
from pathlib import Path

from programs import JAVA
from servers import running

# The readers of each lock, and the values of the multi-lock.
SIZES = "38 5000"


async def passes(work, mode):
    async with running(mode, work) as servers:
        options = ["-cp", f"{work}/java/lib/*"]
        arguments = [work / "programs/Large.java", servers.sides[0], *os.environ.get("TENURE_LARGE", SIZES).split()]
        process = await asyncio.create_subprocess_exec(*JAVA, *options, *arguments, stdout=PIPE, stderr=STDOUT)
        output, _ = await process.communicate()
    (work / f"large-{mode}.log").write_bytes(output)
    results = [line for line in output.decode().splitlines() if line.startswith(("PASS", "FAIL", "Exception"))]
    print(*(f"{mode}: {line:.300}" for line in results), sep="\n")
    return process.returncode == 0


async def main(work, modes):
    outcomes = await asyncio.gather(*(passes(work, mode) for mode in modes))
    print(f"{sum(outcomes)} passed, {len(outcomes) - sum(outcomes)} failed")
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(asyncio.run(main(Path(sys.argv[1]).resolve(), sys.argv[2:])))
