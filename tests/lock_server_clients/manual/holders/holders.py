"""The Python recipes. `outages.py` describes what they do."""

import os
import sys
import threading
import time

import redis

password = os.environ["TENURE_PASSWORD"]
TAG = os.environ["TAG"]


def repeat(name, pause, step):
    def run():
        while True:
            try:
                step()
                time.sleep(pause)
            except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
                print(name, repr(error), file=sys.stderr)
                time.sleep(0.5)

    threading.Thread(target=run).start()


def use(name, locks):
    inside = set()

    def hold(number):
        held = locks.lock(f"{TAG}held-{name}-{number}", timeout=30, thread_local=False)
        held.acquire()
        repeat(name, 10, held.reacquire)

    def take_a_turn():
        with locks.lock(f"{TAG}turns-{name}", timeout=30):
            inside.add(threading.get_ident())
            time.sleep(0.1)
            os.write(1, f"{'twice ' if len(inside) > 1 else ''}{name}\n".encode())
            inside.remove(threading.get_ident())

    for number in range(5):
        threading.Timer(3 * number, hold, [number]).start()
    for _ in range(2):
        repeat(name, 0.05, take_a_turn)


if TAG:
    RECIPE(cluster)
    use("redis-py", locks)
else:
    RECIPE(sentinel)
    use("redis-py", locks)
    RECIPE(any_node)
    use("any-node", locks)
    RECIPE(as_cluster)
    use("as-cluster", locks)
sys.stdin.read()
