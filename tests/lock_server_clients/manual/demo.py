"""The manual's group and cluster `demo` with a password, their faults, and programs that use them.

It needs root and a network of its own. Each node runs with its port as its group ID, by which the firewall knows it.
"""

import os
import re
import secrets
import signal
import subprocess
import tempfile
from contextlib import contextmanager

from console import ask, eventually, wait_for
from recipes import NODES, WORK

os.environ["TENURE_PASSWORD"] = os.environ["REDISCLI_AUTH"] = "a-password-of-the-test"
PEERS = ",".join(f"127.0.0.1:{port}" for port in NODES)
ETCD = 2379


def nft(rules):
    subprocess.run(["nft", "--file", "-"], input=rules, text=True, check=True)


class Demo:
    def __init__(self, name):
        self.name, self.processes = name, {}

    def __enter__(self):
        self.data, self.secret = tempfile.TemporaryDirectory(), secrets.token_hex()
        self.logs = {port: open(WORK / f"{self.name}-{port}.log", "w") for port in NODES}
        # The mark of a connection is the node that has opened it.
        marks = "".join(f"ct state new meta skgid {port} ct mark set {port}; " for port in NODES)
        nft(f"table ip demo {{ chain cut {{ }}; chain out {{ type filter hook output priority 0; {marks}jump cut; }}; }}")
        self.found()
        return self

    def found(self):
        for port in NODES:
            self.start(port)

    def __exit__(self, *_):
        for port in list(self.processes):
            self.stop(port, signal.SIGKILL)
        nft("delete table ip demo")
        for log in self.logs.values():
            log.close()
        self.data.cleanup()

    def options(self, port):
        return f"--group demo --peers {PEERS} --data {self.data.name}/{port} --group-secret {self.secret}"

    def start(self, port):
        self.processes[port] = subprocess.Popen(
            [WORK / "tenure", "serve", "--listen", f"127.0.0.1:{port}", *self.options(port).split()],
            stdout=self.logs[port],
            stderr=subprocess.STDOUT,
            group=port,
        )

    def stop(self, port, number):
        process = self.processes.pop(port)
        process.send_signal(number)
        process.wait()

    @contextmanager
    def killed(self, port):
        self.stop(port, signal.SIGKILL)
        yield
        self.start(port)

    @contextmanager
    def hanging(self, port):
        self.processes[port].send_signal(signal.SIGSTOP)
        yield
        self.processes[port].send_signal(signal.SIGCONT)

    @contextmanager
    def cut_off(self, port):
        """Its clients still reach it."""
        others = ", ".join(str(other) for other in NODES if other != port)
        matches = [f"ct mark {port}", *(f"ct mark {{ {others} }} tcp {side} {port}" for side in ["sport", "dport"])]
        nft("".join(f"add rule ip demo cut {match} drop\n" for match in matches))
        yield
        nft("flush chain ip demo cut")

    def restart(self, port):
        self.stop(port, signal.SIGTERM)
        self.start(port)
        wait_for(*NODES)


class ClusterDemo(Demo):
    def found(self):
        self.logs[ETCD] = log = open(WORK / f"{self.name}-etcd.log", "w")
        self.processes[ETCD] = subprocess.Popen(["etcd"], cwd=self.data.name, stdout=log, stderr=log)
        subprocess.run([WORK / "tenure", "cluster", "found", "demo", "--store", f"etcd://127.0.0.1:{ETCD}"], check=True)
        super().found()

    def options(self, _):
        return f"--cluster demo --store etcd://127.0.0.1:{ETCD}"


def leader_at(port):
    found = re.search(r"^leader:.*:(\d+)", ask(port, "TENURE.GROUP", "STATUS"), re.M)
    return found and int(found[1])


def master():
    """The port of the master, once all nodes agree."""
    answers = []

    def do_all_agree():
        answers[:] = {ask(port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "demo").rpartition("\n")[2] for port in NODES}
        return len(answers) == 1 and answers[0].isdigit()

    eventually(do_all_agree, "the nodes name no master")
    return int(answers[0])


def elect(port):
    wait_for(*NODES)
    eventually(lambda: ask(port, "TENURE.GROUP", "TRANSFER", f"127.0.0.1:{port}") == "OK", f"{port} does not lead")


@contextmanager
def running(command, directory, log):
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, cwd=directory, stdin=pipe, stdout=pipe, stderr=log, text=True, start_new_session=True)
    try:
        yield process
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
