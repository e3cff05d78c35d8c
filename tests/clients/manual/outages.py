"""Runs the manual's recipes for a group while its leader is killed, hangs or is cut off, and through rollouts.

Usage: python3 outages.py WORK [FAULT...]

With each recipe, a program of `holders` keeps five locks `held-NAME-N` with a TTL of 30 s. It takes them 3 s apart, so that a
renewal is due early in the fault. Two threads take turns at another lock. The program prints NAME at each grant of that one, and
`twice NAME` if both have it. The leader is also the master, and the first node of each list. Its fault lasts until each recipe has
renewed its locks, and has had a grant.
"""

import sys
import threading
import time
from contextlib import ExitStack, contextmanager

from console import ask, eventually
from demo import Demo, elect, master, running
from recipes import HOLDERS, NODES, WORK

RECIPES = "redisson replicated spring shedlock go-redis ioredis redis-py any-node as-cluster".split()
# Lettuce without the recipe's options stays at a node that hangs.
DEFAULTS = ["spring-defaults", "shedlock-defaults"]
LEADER, OBSERVER = NODES[0], NODES[2]
TTL = 30
# In a rollout, a waiter must not sleep through a release, and no grant may be left without its holder.
LONGEST_IDLE = TTL / 2


@contextmanager
def rolled_out(demo, _):
    for port in 2 * NODES:
        demo.restart(port)
        time.sleep(3)
    yield


FAULTS = {"killed": Demo.killed, "hanging": Demo.hanging, "cut-off": Demo.cut_off, "rolled-out": rolled_out}


def held_locks(name):
    """For the token of each lock that a recipe holds, the earliest time of its last renewal."""
    while True:
        asked = time.monotonic()
        cursor, *lines = ask(OBSERVER, "TENURE.LOCKS", 0, "MATCH", f"*held-{name}-?", "COUNT", 1000).split("\n")
        if cursor == "0":
            return {token: asked + int(left) / 1000 - TTL for token, left in zip(lines[4::6], lines[5::6])}


def record(process, grants, faults):
    for line in map(str.strip, process.stdout):
        if line in grants:
            grants[line].append(time.monotonic())
        else:
            faults[line] = "a second holder"


def run(fault):
    names = RECIPES + (DEFAULTS if fault != "hanging" else [])
    grants, faults = {name: [] for name in RECIPES + DEFAULTS}, {}
    with Demo(fault) as demo, open(WORK / f"{fault}.log", "w") as log, ExitStack() as programs:
        elect(LEADER)
        eventually(lambda: master() == LEADER, "the leader is not the master")
        for program in HOLDERS:
            process = programs.enter_context(running(program.command, program.directory, log))
            threading.Thread(target=record, args=(process, grants, faults), daemon=True).start()
        for name in names:
            eventually(lambda: grants[name] and len(held_locks(name)) == 5, f"{name} does not start: see {log.name}")
        tokens = {name: set(held_locks(name)) for name in names}
        elect(LEADER)
        began = time.monotonic()
        with FAULTS[fault](demo, LEADER):
            # An election adds its time to a TTL, which must not pass for a renewal.
            since, waiting = time.monotonic() + 3, set(names)
            while waiting and time.monotonic() < since + 2 * TTL:
                time.sleep(1)
                for name in sorted(waiting):
                    renewed = held_locks(name)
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
    passed, failed = map(sum, zip(*map(run, sys.argv[2:] or FAULTS)))
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)
