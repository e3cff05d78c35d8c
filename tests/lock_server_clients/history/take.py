"""Does at random what clients of a lock do, with redis-py, and writes what it was answered.

take.py SECONDS FILE: a line for each operation, as check.py reads it
"""

import json
import random
import sys
import time

import redis
from redis.lock import Lock

KEYS = 3


def main(seconds, path):
    client = redis.Redis(decode_responses=True)
    release = client.register_script(Lock.LUA_RELEASE_SCRIPT)
    extend = client.register_script(Lock.LUA_REACQUIRE_SCRIPT)
    end = time.monotonic() + seconds
    mine = {}
    with open(path, "w") as out:
        while time.monotonic() < end:
            key = f"history:{random.randrange(KEYS)}"
            does = random.choice(["take", "take", "release", "extend", "read"])
            value = mine.get(key, "nobody's")
            ttl = random.randint(2, 40)
            if does == "take":
                value = mine[key] = f"{path}:{random.getrandbits(60):x}"
            call = time.monotonic_ns()
            if does == "take":
                answer = client.set(key, value, nx=True, px=ttl) is True
            elif does == "release":
                answer = release(keys=[key], args=[value]) == 1
            elif does == "extend":
                answer = extend(keys=[key], args=[value, ttl]) == 1
            else:
                holder, token = client.mget(key, f"{key}:token")
                answer = [holder, token and int(token)]
            print(json.dumps([key, call, time.monotonic_ns(), does, value, ttl, answer]), file=out)
            time.sleep(random.choice([0, 0, 0.001, 0.01]))


main(float(sys.argv[1]), sys.argv[2])
