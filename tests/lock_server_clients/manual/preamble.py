"""What the manual's Python recipes take for granted. Usage: preamble.py RECIPE"""

import sqlite3
import sys

import redis


def write_report():
    print("held", redis.Redis(port=7379).exists("report"))


class Cursor:
    """SQLite, with the placeholders of the drivers for PostgreSQL."""

    def __init__(self):
        self.database = sqlite3.connect(":memory:")
        self.database.executescript("CREATE TABLE reports (id, body, token INT); INSERT INTO reports VALUES (7, '', 0)")

    def execute(self, statement, values):
        self.database.execute(statement.replace("%s", "?"), values)

    def token(self):
        return self.database.execute("SELECT token FROM reports").fetchone()[0]


class OvertakenLock(redis.lock.Lock):
    """Another holder has the name as soon as this one has acquired it."""

    def acquire(self, *arguments, **options):
        return super().acquire(*arguments, **options) and self.redis.set(self.name, "the next holder")


def point():
    RECIPE(point)


def use_token(client, cursor, body):
    RECIPE(token)


def token(kind, port):
    """Prints the token that the database has after each of two holders, and after one that has lost its lock."""
    for options in [{}, {"decode_responses": True}, {"protocol": 2}, {"protocol": 3}]:
        client, cursor = getattr(redis, kind)(host="127.0.0.1", port=int(port), **options), Cursor()
        for _ in range(2):
            use_token(client, cursor, "text")
            print(cursor.token())
        last, lock = cursor.token(), client.lock
        client.lock = lambda *arguments, **options: lock(*arguments, lock_class=OvertakenLock, **options)
        try:
            use_token(client, cursor, "stale")
        except redis.exceptions.LockNotOwnedError:
            client.delete("report")
        else:
            sys.exit("a holder that has lost its lock is not told")
        assert cursor.token() == last, "it has written with the next holder's token"


def copy():
    RECIPE(copy)


def portalocker(port):
    import portalocker

    lock = portalocker.RedisLock("channel", connection=redis.Redis(port=int(port), decode_responses=True), fencing=True)
    with lock:
        print(lock.fence_token)


globals()[sys.argv[1]](*sys.argv[2:])
