"""Are the answers that clients of a lock have got linearizable? check.py FILE...

Is there an order of all operations on a key, each between its call and its return, in which one lock that expires gives
these answers? The search is that of Wing and Gong, which does not try the same state twice with the same operations done.
The clients and the server have one clock, that of the machine.

Time: an operation happens at the earliest time that allows its answer, which leaves the most to those after it. A lock
ends between its TTL after the earliest time of its grant, and that after the return, with two ticks of the server's.

So that the check can fail: it has to notice most answers that are turned into their opposite.
"""

import json
import random
import sys
from collections import defaultdict, namedtuple

TICKS = 2_000_000
MILLISECOND = 1_000_000

Operation = namedtuple("Operation", "call end does value ttl answer")
# The clock has come to `now`. The lock of `value` ends between `least` and `most`. `token` is its own, or 0 if that was not
# read yet, and `last` the greatest of all.
State = namedtuple("State", "now value least most token last")
START = State(0, None, 0, 0, 0, 0)


def step(state, op):
    """The state after an operation, or None if it can't have got this answer."""
    now = max(state.now, op.call)
    is_mine = state.value == op.value
    if op.does == "read":
        holder, token = op.answer
        is_held = holder is not None
        is_mine = state.value == holder
    else:
        is_held = op.answer if op.does != "take" else not op.answer

    if is_held and op.does == "take":
        # Another has it.
        return state._replace(now=now) if state.value is not None and now < state.most else None
    if is_held:
        if not is_mine or now >= state.most:
            return None
        state = state._replace(now=now)
        if op.does == "release":
            return state._replace(value=None)
        if op.does == "extend":
            return ends(state, op)
        if state.token == token or not state.token and token > state.last:
            return state._replace(token=token, last=token)
        return None
    # The lock is free, or another's.
    if state.value is not None and (is_mine or op.does in ("take", "read")):
        now = max(now, state.least)
        state = state._replace(value=None)
    if now > op.end:
        return None
    state = state._replace(now=now)
    return ends(state._replace(value=op.value, token=0), op) if op.does == "take" else state


def ends(state, op):
    ttl = op.ttl * MILLISECOND
    return state._replace(least=state.now + ttl, most=op.end + ttl + TICKS)


def fault(ops):
    """None if there is an order, or else the number of operations for which there is one."""
    seen, best = set(), 0
    # All before `first` are done, and those after it whose bits are set.
    left = [(0, 0, START)]
    while left:
        first, done, state = left.pop()
        while done & 1:
            first, done = first + 1, done >> 1
        if first == len(ops):
            return None
        if (first, done, state) in seen:
            continue
        seen.add((first, done, state))
        best = max(best, first)
        # None of them happens after another has returned that is still to come.
        end, at = ops[first].end, first
        while at < len(ops) and ops[at].call <= end:
            if not done >> at - first & 1:
                end = min(end, ops[at].end)
                after = step(state, ops[at])
                if after:
                    left.append((first, done | 1 << at - first, after))
            at += 1
    return best


def main(paths):
    histories = defaultdict(list)
    for path in paths:
        with open(path) as lines:
            for line in lines:
                key, *op = json.loads(line)
                histories[key].append(Operation(*op))
    wrong = noticed = tried = taken = 0
    for key, ops in sorted(histories.items()):
        ops.sort(key=lambda op: op.call)
        taken += sum(op.does == "take" and op.answer for op in ops)
        at = fault(ops)
        if at is not None:
            wrong += 1
            print(f"{key}: there is no order that explains these answers:")
            for op in ops[max(at - 10, 0) : at + 10]:
                print(" ", op)
            continue
        for number in random.sample(range(len(ops)), 20):
            op = ops[number]
            if op.does != "read":
                tried += 1
                false = [*ops[:number], op._replace(answer=not op.answer), *ops[number + 1 :]]
                noticed += fault(false) is not None
    count = sum(map(len, histories.values()))
    print(f"{count} operations, {taken} grants, {noticed} of {tried} false answers noticed")
    if wrong or not taken or noticed < tried / 2:
        sys.exit(1)
    print("1 passed")


main(sys.argv[1:])
