"""The libraries and kinds of lock that `scenario.py` runs."""

from dataclasses import dataclass

PERMITS = 2


@dataclass(frozen=True)
class Case:
    program: str
    library: str
    # The kind of lock that the first holders take. The program has an adapter for each library and kind.
    kind: str = "lock"
    # "manual": the application renews. "watchdog": the library does. "none": the lock has no TTL.
    renewal: str = "manual"
    # The library has no call that waits, so the application repeats its attempt.
    polls: bool = False
    # Each grant has a fencing token.
    fenced: bool = False
    # The library is given all nodes of a group, as a Redis Cluster.
    cluster: bool = False

    @property
    def rival_kind(self):
        """The kind of lock that the contender and the waiter ask for."""
        return {"read": "write", "write": "read"}.get(self.kind, self.kind)

    def admits(self, kind, held):
        """Tells whether a request of `kind` must be granted while the kinds in `held` are held."""
        if kind == "read":
            return "write" not in held
        return len(held) < (PERMITS if kind.endswith("semaphore") else 1)


CASES = [
    *(
        case
        for cluster in (False, True)
        for case in (
            Case("java", "redisson", "lock", "watchdog", cluster=cluster),
            Case("java", "redisson", "fenced", "watchdog", cluster=cluster, fenced=True),
            Case("java", "redisson", "fair", "watchdog", cluster=cluster),
            Case("java", "redisson", "read", "watchdog", cluster=cluster),
            Case("java", "redisson", "write", "watchdog", cluster=cluster),
            Case("java", "redisson", "semaphore", "none", cluster=cluster),
            Case("java", "redisson", "expirable-semaphore", cluster=cluster),
        )
    ),
    Case("java", "shedlock-provider-redis-spring", polls=True),
    Case("java", "spring-integration-redis", "spin"),
    Case("java", "spring-integration-redis", "pub-sub"),
    Case("go", "redsync"),
    Case("go", "redsync", cluster=True),
    Case("go", "redislock"),
    Case("go", "rueidis", renewal="watchdog"),
    Case("python", "redis"),
    Case("python", "redis", cluster=True),
    Case("python", "django-redis"),
    Case("python", "tooz", renewal="watchdog"),
    Case("python", "portalocker", renewal="none", fenced=True),
    Case("python", "python-redis-lock", renewal="watchdog"),
    Case("python", "pottery"),
    Case("python", "sherlock"),
    Case("python", "aioredlock"),
    Case("node", "redis-semaphore", "lock", "watchdog"),
    Case("node", "redis-semaphore", "semaphore", "watchdog"),
    Case("node", "@sesamecare-oss/redlock"),
    Case("node", "redlock"),
    Case("node", "@verrou/core"),
    Case("php", "symfony-lock", "read"),
    Case("php", "symfony-lock", "write"),
    Case("php", "symfony-semaphore", "semaphore", polls=True),
]
