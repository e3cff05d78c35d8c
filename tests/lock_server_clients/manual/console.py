"""Types the commands of a `console` block into a shell, and compares what they print."""

import os
import pty
import re
import select
import signal
import subprocess
import tempfile
import time
import tty
from pathlib import Path

TIMEOUT = 60
END = "end of the command: "
# These errors mean that a command has not run, and the manual says to retry it.
TRANSIENT = re.compile(r"\(error\) (CLUSTERDOWN|TRYAGAIN)")


def ask(port, *words):
    command = ["redis-cli", "-p", str(port), *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stdout.strip()


def eventually(condition, what):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.1)
    return result


def wait_for(*ports):
    for port in ports:
        eventually(lambda: re.match(r"\d|MOVED", ask(port, "EXISTS", "probe")), f"port {port} does not serve")


def wait_for_shards(*ports):
    """Until all nodes of a cluster agree that each has its share of the slots."""

    def is_settled():
        views = [re.findall(r"^740\d$", ask(port, "CLUSTER", "SLOTS"), re.M) for port in ports]
        views.extend([] for port in ports if "cluster_state:ok" not in ask(port, "CLUSTER", "INFO"))
        return len(set(views[0])) == len(ports) and all(view == views[0] for view in views)

    eventually(is_settled, "the shards are not spread")


def steps(text):
    """Each command, and the lines that it should print."""
    return [(command, output.splitlines()) for command, output in re.findall(r"^\$ (.*)\n((?:[^$\n].*\n)*)", text, re.M)]


def without_chance(lines):
    """Any node may win the election. Tokens begin at the clock, unless they were raised to a round number."""
    return [re.sub(r"(?<=^\(integer\) )(?!\d0{10})\d{14,}$", "TOKEN", re.sub(r"^(leader:.*:)\d+$", r"\1", line)) for line in lines]


class Shell:
    """A shell in an empty directory. Its output is a terminal, since `redis-cli` prints in another form to a pipe."""

    def __init__(self, work):
        self.directory = tempfile.TemporaryDirectory()
        programs = Path(self.directory.name, "bin")
        programs.mkdir()
        # The program is built already, and the servers' messages are not a part of the session.
        for name, body in [("cargo", ":"), ("tenure", f'exec "{work}/tenure" "$@" >&2')]:
            (programs / name).write_text(f"#!/bin/sh\n{body}\n")
            (programs / name).chmod(0o755)
        self.output, terminal = pty.openpty()
        tty.setraw(terminal)
        with open(work / "manual.log", "a") as log:
            self.process = subprocess.Popen(
                ["bash"],
                stdin=subprocess.PIPE,
                stdout=terminal,
                stderr=log,
                cwd=self.directory.name,
                env=os.environ | {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": self.directory.name},
                start_new_session=True,
            )
        os.close(terminal)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.run("kill -9 $(jobs -p); wait")
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        os.close(self.output)
        self.directory.cleanup()

    def run(self, command):
        """Returns the lines that the command prints."""
        self.process.stdin.write(f"{command}\necho {END}$?\n".encode())
        self.process.stdin.flush()
        printed = ""
        while not (found := re.search(rf"{END}(\d+)\n", printed)):
            if not select.select([self.output], [], [], TIMEOUT)[0]:
                raise TimeoutError(command)
            printed += os.read(self.output, 4096).decode()
        assert found[1] == "0", f"{command}: exit code {found[1]}"
        return printed[: found.start()].splitlines()

    def type(self, text, ports):
        """Runs a session. Before the first `redis-cli` it waits for the ports, as a person would."""
        for command, expected in steps(text):
            # A server in the foreground has a terminal of its own.
            if re.fullmatch(r"tenure serve[^&]*", command):
                command = command.partition("#")[0] + "&"
            if "redis-cli" in command:
                wait_for(*ports)
                ports = []
            printed = []

            def has_run():
                printed[:] = self.run(command)
                return not TRANSIENT.match("".join(printed))

            eventually(has_run, command)
            assert not any(line.startswith("(error)") for line in printed), f"{command}: {printed}"
            assert not expected or without_chance(printed) == without_chance(expected), f"{command}: {printed}"
