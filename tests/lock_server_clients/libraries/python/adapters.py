"""The Python libraries. `programs.py` describes the protocol."""

import asyncio
import os
import socketserver
import sys
import threading
import traceback
import uuid
from importlib.metadata import version
from types import SimpleNamespace as Adapter

import aioredlock
import portalocker
import pottery
import redis
import redis_lock
import sherlock
import tooz.coordination
from django.conf import settings
from django_redis.cache import RedisCache

# In seconds, for libraries that can't wait without a limit.
WAIT_TIMEOUT = 600


def connect(addresses, client="plain", **options):
    nodes = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
    if client == "sentinel":
        return redis.Sentinel(nodes).master_for("clients", **options)
    if client == "cluster":
        return redis.RedisCluster(startup_nodes=[redis.cluster.ClusterNode(*node) for node in nodes], **options)
    return redis.Redis(*nodes[0], **options)


def adapt_redis_py(lock):
    return Adapter(acquire=lambda wait: lock.acquire(blocking=wait), renew=lock.reacquire, release=lock.release)


def open_redis_py(name, ttl, addresses, client="plain"):
    return adapt_redis_py(connect(addresses, client).lock(name, timeout=ttl))


def open_django_redis(name, ttl, addresses):
    return adapt_redis_py(RedisCache(f"redis://{addresses[0]}/1", {}).lock(name, timeout=ttl))


def open_tooz(name, ttl, addresses):
    coordinator = tooz.coordination.get_coordinator(f"redis://{addresses[0]}?timeout={ttl}", uuid.uuid4().hex.encode())
    coordinator.start(start_heart=True)
    lock = coordinator.get_lock(name.encode())
    return Adapter(acquire=lambda wait: lock.acquire(blocking=wait), release=lock.release)


def open_portalocker(name, ttl, addresses):
    # By default a rival disconnects a holder that is silent for 1 s, and a lost lock interrupts the main thread.
    lock = portalocker.RedisLock(name, connect(addresses), fencing=True, unavailable_timeout=5, interrupt_on_lost=False)

    def acquire(wait):
        try:
            lock.acquire(timeout=WAIT_TIMEOUT, fail_when_locked=not wait)
        except portalocker.AlreadyLocked:
            return False
        return lock.fence_token

    def release():
        lock.ensure_held()
        lock.release()

    return Adapter(acquire=acquire, release=release)


def open_python_redis_lock(name, ttl, addresses):
    # It waits in BLPOP, for longer than the default timeout of redis-py's sockets.
    lock = redis_lock.Lock(connect(addresses, socket_timeout=None), name, expire=ttl, auto_renewal=True)
    return Adapter(acquire=lambda wait: lock.acquire(blocking=wait), release=lock.release)


def open_pottery(name, ttl, addresses):
    lock = pottery.Redlock(key=name, masters={connect(addresses)}, auto_release_time=ttl, num_extensions=1000)
    return Adapter(acquire=lambda wait: lock.acquire(blocking=wait), renew=lock.extend, release=lock.release)


def open_sherlock(name, ttl, addresses):
    lock = sherlock.RedisLock(name, client=connect(addresses), expire=ttl, timeout=WAIT_TIMEOUT)
    return Adapter(acquire=lambda wait: lock.acquire(blocking=wait), renew=lock.renew, release=lock.release)


def open_aioredlock(name, ttl, addresses):
    run = asyncio.new_event_loop().run_until_complete
    manager = aioredlock.Aioredlock([f"redis://{addresses[0]}"])
    lock = None

    def acquire(wait):
        nonlocal lock
        # Renewals use the count too. It releases the lock if all their attempts fail.
        manager.retry_count = 10_000 if wait else 3
        try:
            lock = run(manager.lock(name, lock_timeout=ttl))
        except aioredlock.LockAcquiringError:
            return False
        return True

    return Adapter(acquire=acquire, renew=lambda: run(lock.extend()), release=lambda: run(lock.release()))


LIBRARIES = {
    "aioredlock": open_aioredlock,
    "django-redis": open_django_redis,
    "portalocker": open_portalocker,
    "pottery": open_pottery,
    "python-redis-lock": open_python_redis_lock,
    "redis": open_redis_py,
    "sherlock": open_sherlock,
    "tooz": open_tooz,
}


class Client(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            try:
                reply = self.answer(line.decode().split())
            except Exception as error:
                traceback.print_exc()
                reply = f"error {error!r}"
            self.wfile.write(f"{reply}\n".encode())

    def answer(self, request):
        match request:
            case [library, _kind, name, ttl, _permits, _side, addresses, client]:
                options = {} if client == "plain" else {"client": client}
                self.lock = LIBRARIES[library](name, int(ttl) // 1000, addresses.split(","), **options)
                return f"yes {version(library)}"
            case ["renew"]:
                result = self.lock.renew()
            case ["release"]:
                result = self.lock.release()
            case [verb]:
                result = self.lock.acquire(verb == "wait")
        if result is False:
            return "no"
        return f"yes {result}" if type(result) is int else "yes"


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128


settings.configure()
server = Server(("127.0.0.1", 0), Client)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(server.server_address[1], flush=True)
sys.stdin.read()
# A normal exit would wait for the libraries' threads and finalisers, whose servers are gone.
os._exit(0)
