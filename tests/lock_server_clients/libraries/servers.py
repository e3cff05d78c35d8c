"""The servers that the scenario runs on: one server, a group of three, or a Redis as a control."""

import asyncio
import os
import secrets
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, asynccontextmanager

HOST = "127.0.0.1"
START_TIMEOUT = 60


def free_addresses(count):
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [f"{HOST}:{listener.getsockname()[1]}" for listener in listeners]


async def ask(address, command):
    """Returns the reply to an inline command, or nothing if the server does not listen."""
    try:
        reader, writer = await asyncio.open_connection(*address.split(":"))
        writer.write(f"{command}\r\n".encode())
        reply = await reader.readline()
        if reply.startswith(b"$"):
            reply = await reader.readexactly(int(reply[1:]))
        writer.close()
        return reply.decode()
    except OSError:
        return ""


async def status(address, field):
    """Returns a field of a node's `TENURE.GROUP STATUS`."""
    lines = (await ask(address, "TENURE.GROUP STATUS")).split()
    return next((line.removeprefix(f"{field}:") for line in lines if line.startswith(f"{field}:")), None)


class Servers:
    def __init__(self, mode, work, data):
        self.mode, self.work, self.data = mode, work, data
        self.addresses = free_addresses(3 if mode == "group" else 1)
        self.secret = secrets.token_hex()
        self.processes = {}
        self.killed_at = self.recovered_at = None

    def start(self, address):
        command = [self.work / "tenure", "serve", "--listen", address, "--data", f"{self.data}/{address}"]
        if self.mode == "group":
            command += ["--group", "clients", "--peers", ",".join(self.addresses)]
        elif self.mode == "control":
            command = ["redis-server", "--bind", HOST, "--port", address.split(":")[1], "--dir", self.data]
        secret = {"TENURE_GROUP_SECRET": self.secret} if self.mode == "group" else {}
        with open(self.work / f"{self.mode}-{self.addresses.index(address)}.log", "w") as log:
            self.processes[address] = subprocess.Popen(command, env=os.environ | secret, stdout=log, stderr=log)

    def kill(self, address):
        process = self.processes.pop(address)
        process.kill()
        process.wait()

    async def leader(self):
        """Waits until all running nodes serve and agree on one of them as the leader, and returns its address."""
        deadline = time.monotonic() + START_TIMEOUT
        while time.monotonic() < deadline:
            leaders = {await self.leader_at(address) for address in self.processes}
            if len(leaders) == 1 and leaders <= self.processes.keys():
                return leaders.pop()
            await asyncio.sleep(0.1)
        raise TimeoutError(f"the servers do not serve: see {self.work}/{self.mode}-*.log")

    async def leader_at(self, address):
        if not (await ask(address, "EXISTS probe")).startswith(":"):
            return None
        if self.mode != "group":
            return address
        return await status(address, "leader")

    async def choose_sides(self):
        """Chooses the nodes of the holders and of their rivals: in a group, the two that will survive."""
        leader = await self.leader()
        self.sides = [address for address in self.addresses if address != leader] or [leader, leader]

    async def fail_over(self):
        leader = await self.leader()
        self.killed_at = time.monotonic()
        self.kill(leader)
        await self.leader()
        # On an overloaded machine, the leader may have changed since the clients were given their addresses.
        if leader in self.sides:
            self.start(leader)
            await self.leader()
        self.recovered_at = time.monotonic()


@asynccontextmanager
async def running(mode, work):
    with tempfile.TemporaryDirectory() as data:
        servers = Servers(mode, work, data)
        try:
            for address in servers.addresses:
                servers.start(address)
            await servers.choose_sides()
            yield servers
        finally:
            for address in list(servers.processes):
                servers.kill(address)
