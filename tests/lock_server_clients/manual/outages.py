"""Runs the manual's recipes while the node of their locks is killed, hangs or is cut off, and through rollouts.

Usage: python3 outages.py WORK group|cluster [FAULT...]

With each recipe, a program of `holders` keeps five locks `held-NAME-N` with a TTL of 30 s. It takes them 3 s apart, so that a
renewal is due early in the fault. Two threads take turns at another lock. The program prints NAME at each grant of that one, and
`twice NAME` if both have it. For a cluster, the variable TAG has the hash tag with which all locks begin.

The victim is the first node of each list. In a group, it is the leader and the master. Its fault lasts until each recipe has renewed
its locks, and has had a grant.
"""

import itertools
import os
import signal
import sys
import threading
import time
from contextlib import ExitStack, contextmanager

from console import ask, eventually, wait_for_shards
from demo import ClusterDemo, Demo, elect, master, running
from recipes import HOLDERS, NODES, WORK

VICTIM = NODES[0]
TTL = 30
# In a rollout, a waiter must not sleep through a release, and no grant may be left without its holder.
LONGEST_IDLE = TTL / 2


@contextmanager
def rolled_out(demo, _):
    for port in 2 * NODES:
        demo.restart(port)
        time.sleep(3)
    yield


@contextmanager
def reset(demo, port):
    """A node that is killed with unread commands resets its connections. A renewal is among those."""
    demo.processes[port].send_signal(signal.SIGSTOP)
    time.sleep(3.5)
    with demo.killed(port):
        yield


FAULTS = {"killed": Demo.killed, "reset": reset, "hanging": Demo.hanging, "cut-off": Demo.cut_off, "rolled-out": rolled_out}


class Group(Demo):
    recipes = "redisson replicated spring shedlock go-redis ioredis redis-py any-node as-cluster run".split()
    # Lettuce without the recipe's options stays at a node that hangs, and may fail a renewal at a kill.
    defaults = ["spring-defaults", "shedlock-defaults"]
    # It retries no release after an error, which only a graceful shutdown spares it.
    graceful = ["node-redis"]
    programs = HOLDERS.values()

    def put_locks_at_victim(self):
        os.environ["TAG"] = ""
        elect(VICTIM)
        eventually(lambda: master() == VICTIM, "the leader is not the master")

    def observer(self, ports):
        return ports[-1]


class Cluster(ClusterDemo):
    recipes = "redisson spring ioredis redis-py run".split()
    defaults = graceful = []
    programs = [program for language, program in HOLDERS.items() if language not in ("go", "node-redis")]

    def put_locks_at_victim(self):
        wait_for_shards(*NODES)
        tags = (f"{{{number}}}" for number in itertools.count())
        os.environ["TAG"] = next(tag for tag in tags if ask(VICTIM, "EXISTS", tag) == "0")

    def observer(self, ports):
        """Waits until one of the nodes serves the locks."""

        def find():
            return next((port for port in ports if ask(port, "EXISTS", os.environ["TAG"]) == "0"), None)

        return eventually(find, "no node takes the shard over")


def held_locks(observer, name):
    """For the token of each lock that a recipe holds, the earliest time of its last renewal."""
    while True:
        asked = time.monotonic()
        cursor, *lines = ask(observer, "TENURE.LOCKS", 0, "MATCH", f"*held-{name}-?", "COUNT", 1000).split("\n")
        if cursor == "0":
            return {token: asked + int(left) / 1000 - TTL for token, left in zip(lines[4::6], lines[5::6])}


def record(process, grants, faults):
    for line in map(str.strip, process.stdout):
        if line in grants:
            grants[line].append(time.monotonic())
        else:
            faults[line] = "a second holder"


def run(fault):
    kind = {"group": Group, "cluster": Cluster}[sys.argv[2]]
    names = kind.recipes + (kind.defaults if fault in ("cut-off", "rolled-out") else [])
    names += kind.graceful if fault == "rolled-out" else []
    grants, faults = {name: [] for name in kind.recipes + kind.defaults + kind.graceful}, {}
    with kind(f"{sys.argv[2]}-{fault}") as demo, open(WORK / f"{demo.name}.log", "w") as log, ExitStack() as programs:
        demo.put_locks_at_victim()
        for program in kind.programs:
            process = programs.enter_context(running(program.command, program.directory, log))
            threading.Thread(target=record, args=(process, grants, faults), daemon=True).start()
        for name in names:
            eventually(lambda: grants[name] and len(held_locks(VICTIM, name)) == 5, f"{name} does not start: see {log.name}")
        tokens = {name: set(held_locks(VICTIM, name)) for name in names}
        if kind is Group:
            elect(VICTIM)
        began = time.monotonic()
        with FAULTS[fault](demo, VICTIM):
            observer = demo.observer(NODES if fault == "rolled-out" else NODES[1:])
            # A failover adds its time to a TTL, which must not pass for a renewal.
            since, waiting = time.monotonic() + 3, set(names)
            while waiting and time.monotonic() < since + 2 * TTL:
                time.sleep(1)
                for name in sorted(waiting):
                    renewed = held_locks(observer, name)
                    if set(renewed) != tokens[name]:
                        faults[name] = "it has lost a lock"
                    if name in faults or min(*renewed.values(), grants[name][-1]) > since:
                        waiting.remove(name)
            faults.update({name: "it does not recover" for name in waiting})
    for name in names:
        times = [began, *(at for at in grants[name] if at > began)]
        idle = max((later - earlier for earlier, later in zip(times, times[1:])), default=float("inf"))
        if fault == "rolled-out" and idle > LONGEST_IDLE:
            faults.setdefault(name, "a lock lies idle")
        print(f"{fault}, {name}: {idle:.1f} s without a grant")
    for name, cause in faults.items():
        print(f"FAIL {fault}, {name}: {cause}", flush=True)
    return len(set(names) - set(faults)), len(faults)


if __name__ == "__main__":
    passed, failed = map(sum, zip(*map(run, sys.argv[3:] or FAULTS)))
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)
