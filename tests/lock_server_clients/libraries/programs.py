"""Starts the program of each language, and talks to the libraries in it.

A program prints the port at which it listens, and exits at the end of its standard input. Each connection to that port
is one client of one lock, on a thread of its own. Requests and replies are lines:

| request                                                    | reply                              |
|------------------------------------------------------------|------------------------------------|
| `LIBRARY KIND NAME TTL_MS PERMITS SIDE ADDRESS,... CLIENT` | `yes VERSION`; the first line only |
| `try`, `wait`                                              | `yes`, `yes TOKEN` or `no`         |
| `renew`, `release`                                         | `yes` or `no`                      |

An exception of the library is `error TEXT`. CLIENT is `plain`, `cluster`, `sentinel` or `replicated`; the name of the master
is `clients`. Clients with the same side may share connections, like the threads of one application.
"""

import asyncio
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager

from cases import PERMITS

REPLY_TIMEOUT = 60

# Without the optimising compiler, which would compete with the servers for the CPU.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

COMMANDS = {
    "go": ["./adapters"],
    "java": [*JAVA, "-cp", ".:lib/*", "Adapters"],
    "node": ["node", "adapters.mjs"],
    "php": ["php", "adapters.php"],
    "python": ["venv/bin/python", "adapters.py"],
}


class Failure(Exception):
    """The library does not do what the lock's state requires."""


class LibraryError(Failure):
    """The library has raised an exception."""


@asynccontextmanager
async def program(work, language):
    """Runs the program of `language`, and yields its port."""
    with open(work / f"{language}.log", "w") as log:
        process = await asyncio.create_subprocess_exec(
            *COMMANDS[language], cwd=work / language, stdin=PIPE, stdout=PIPE, stderr=log
        )
    try:
        port = await process.stdout.readline()
        if not port:
            raise RuntimeError(f"the {language} program has not started: see {log.name}")
        yield int(port)
    finally:
        process.stdin.close()
        await process.wait()


class Client:
    """One client of one lock."""

    def __init__(self, role, kind):
        self.role, self.kind = role, kind

    async def open(self, port, library, name, ttl, side, addresses, client):
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", port)
        await self.ask(f"{library} {self.kind} {name} {ttl * 1000} {PERMITS} {side} {','.join(addresses)} {client}")
        self.version = self.detail

    async def ask(self, request):
        """Returns whether the reply is `yes`, and leaves the rest of the reply in `detail`."""
        self.writer.write(f"{request}\n".encode())
        try:
            line = await asyncio.wait_for(self.reader.readline(), None if request == "wait" else REPLY_TIMEOUT)
        except asyncio.TimeoutError:
            raise Failure(f"{self.role}, {request}: no reply in {REPLY_TIMEOUT} s") from None
        if not line:
            raise Failure(f"{self.role}, {request}: the program has ended")
        word, _, self.detail = line.decode().strip().partition(" ")
        if word not in ("yes", "no"):
            raise LibraryError(f"{self.role}, {request}: {self.detail}")
        return word == "yes"
