"""Counts what Redisson's retries do under Sentinel, when its master loses the lead, is restarted, or is killed.

Usage: python3 repeats.py WORK [ROUNDS [FAULT...]]     20 rounds of each fault by default
"""

import json
import sys
import time
from collections import Counter, defaultdict

from console import ask, eventually
from demo import Demo, elect, leader_at, master, running
from recipes import NODES, REPEATS, WORK

# Redisson asks for the master once a second.
SCAN = 1.2


def await_successor(leader):
    other = next(port for port in NODES if port != leader)
    eventually(lambda: leader_at(other) not in (None, leader), "no other node is elected")
    time.sleep(SCAN)


def depose(demo, leader, number):
    """By a pause, by a partition, and by an operator, in turn."""
    if number % 3 == 2:
        eventually(lambda: ask(leader, "SENTINEL", "FAILOVER", "demo") == "OK", "no failover")
        await_successor(leader)
    else:
        with [demo.hanging, demo.cut_off][number % 3](leader):
            await_successor(leader)


def restart(demo, leader, _):
    demo.restart(leader)
    time.sleep(SCAN)


def kill(demo, leader, _):
    with demo.killed(leader):
        await_successor(leader)


# The counts that have to be 0. With the defaults, an exception is not handled, and a pause of 3 s causes one.
TWICE = ["second holders", "added permits"]
FAULTS = {
    "depositions": (depose, {"defaults": TWICE, "recipe": [*TWICE, "stuck locks", "lost permits"]}),
    "restarts": (restart, {"defaults": TWICE, "recipe": [*TWICE, "stuck locks"]}),
    "kills": (kill, {"defaults": TWICE, "recipe": [*TWICE, "stuck locks"]}),
}


def run(fault, rounds):
    """Returns for each client whether it has passed."""
    (inject, forbidden), totals = FAULTS[fault], defaultdict(Counter)
    with Demo(fault) as demo, open(WORK / f"{fault}.log", "w") as log:
        elect(NODES[0])
        with running(REPEATS.command, REPEATS.directory, log) as process:

            def tell(line):
                print(line, file=process.stdin, flush=True)
                return process.stdout.readline() or sys.exit(f"the program has ended: see {log.name}")

            for number in range(rounds):
                tell(number)
                leader = master()
                elect(leader)
                inject(demo, leader, number)
                for client, counts in json.loads(tell("stop")).items():
                    totals[client].update(counts)
    for client, counts in totals.items():
        print(f"{rounds} {fault}, {client}:", ", ".join(f"{count} {name}" for name, count in counts.items()), flush=True)
    return [not any(totals[client][name] for name in names) for client, names in forbidden.items()]


if __name__ == "__main__":
    rounds, *faults = sys.argv[2:] or [20]
    results = [result for fault in faults or FAULTS for result in run(fault, int(rounds))]
    print(f"{sum(results)} passed, {results.count(False)} failed")
    sys.exit(0 if all(results) else 1)
