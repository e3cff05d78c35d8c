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
    # "plain": the library is given one node. "cluster", "sentinel", "replicated": it is given all nodes of a group.
    client: str = "plain"

    @property
    def rival_kind(self):
        """The kind of lock that the contender and the waiter ask for."""
        return {"read": "write", "write": "read"}.get(self.kind, self.kind)

    def admits(self, kind, held):
        """Tells whether a request of `kind` must be granted while the kinds in `held` are held."""
        if kind == "read":
            return "write" not in held
        return len(held) < (PERMITS if kind.endswith("semaphore") else 1)


SHEDLOCK_DEFAULTS = Case("java", "shedlock-provider-redis-spring", polls=True)

CASES = [
    *(
        case
        for client in ("plain", "cluster", "sentinel", "replicated")
        for case in (
            Case("java", "redisson", "lock", "watchdog", client=client),
            Case("java", "redisson", "fenced", "watchdog", client=client, fenced=True),
            Case("java", "redisson", "fair", "watchdog", client=client),
            Case("java", "redisson", "read", "watchdog", client=client),
            Case("java", "redisson", "write", "watchdog", client=client),
            Case("java", "redisson", "semaphore", "none", client=client),
            Case("java", "redisson", "expirable-semaphore", client=client),
        )
    ),
    SHEDLOCK_DEFAULTS,
    Case("java", "shedlock-provider-redis-spring", "safe-update", polls=True),
    Case("java", "spring-integration-redis", "spin"),
    Case("java", "spring-integration-redis", "pub-sub"),
    Case("go", "redsync"),
    Case("go", "redsync", client="cluster"),
    Case("go", "redsync", client="sentinel"),
    Case("go", "redislock"),
    Case("go", "redislock", client="sentinel"),
    Case("go", "rueidis", renewal="watchdog"),
    Case("python", "redis"),
    Case("python", "redis", client="cluster"),
    Case("python", "redis", client="sentinel"),
    Case("python", "django-redis"),
    Case("python", "tooz", renewal="watchdog"),
    Case("python", "portalocker", renewal="none", fenced=True),
    Case("python", "python-redis-lock", renewal="watchdog"),
    Case("python", "pottery"),
    Case("python", "sherlock"),
    Case("python", "aioredlock"),
    Case("node", "redis-semaphore", "lock", "watchdog"),
    Case("node", "redis-semaphore", "semaphore", "watchdog"),
    Case("node", "redis-semaphore", "lock", "watchdog", client="sentinel"),
    Case("node", "@sesamecare-oss/redlock"),
    Case("node", "@sesamecare-oss/redlock", client="sentinel"),
    Case("node", "redlock"),
    Case("node", "@verrou/core"),
    Case("php", "symfony-lock", "read"),
    Case("php", "symfony-lock", "write"),
    Case("php", "symfony-semaphore", "semaphore", polls=True),
]
