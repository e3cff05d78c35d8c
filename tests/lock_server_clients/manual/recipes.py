"""Puts the manual's recipes into programs. The first argument of the script that imports it is WORK.

A preamble has the imports and the names that a recipe takes for granted. Its line `RECIPE(name)` is replaced by a block of the
manual.
"""

import re
import subprocess
import sys
import textwrap
from pathlib import Path

from pages import Manual

WORK = Path(sys.argv[1]).resolve()
MANUAL = Manual()
NODES = [7401, 7402, 7403]

POINT = ("docs/operators/server/README.md", "Point your client at it")
TOKEN = ("docs/operators/server/README.md", "Use the token")
COPY = ("docs/operators/server/migration.md", "Copy the counters")
BOTH = ("docs/operators/server/migration.md", "Take both locks")
REPLACE_COUNTER = ("docs/operators/server/migration.md", "Replace a counter by tokens")
CLUSTER = ("docs/operators/server/clusters.md", "Start")
CLUSTER_CLIENTS = ("docs/operators/server/clusters.md", "Clients")
REDLOCK = ("docs/operators/server/clients.md", "Redlock")
ANY_NODE = ("docs/operators/server/clients.md", "Any node")
SENTINEL = ("docs/operators/server/clients.md", "Sentinel")
REPLICATED = ("docs/operators/server/clients.md", "Replicated servers")
AS_CLUSTER = ("docs/operators/server/clients.md", "As a cluster")
SPRING = ("docs/operators/server/clients.md", "Spring")
SHEDLOCK = ("docs/operators/server/clients.md", "ShedLock")
UNKNOWN = ("docs/operators/server/clients.md", "Redisson")
JAVA = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp lib/*"


class Program:
    """A preamble with its recipes, written to a path in WORK."""

    def __init__(self, preamble, language, path, command, **sections):
        def recipe(marker):
            return textwrap.indent(MANUAL.find(*sections[marker[2]], language), marker[1])

        text = (Path(__file__).parent / preamble).read_text()
        (WORK / path).parent.mkdir(exist_ok=True)
        (WORK / path).write_text(re.sub(r"^([ \t]*)RECIPE\((\w+)\);?\n", recipe, text, flags=re.M))
        self.command, self.directory = command.split(), WORK / Path(path).parts[0]

    def __call__(self, *arguments):
        """Runs it, and returns its lines."""
        words = [*self.command, *map(str, arguments)]
        ended = subprocess.run(words, cwd=self.directory, capture_output=True, text=True, timeout=120)
        assert ended.returncode == 0, f"{words}:\n{ended.stdout}{ended.stderr}"
        return ended.stdout.splitlines()


python = Program(
    "preamble.py",
    "python",
    "python/recipes.py",
    "venv/bin/python recipes.py",
    point=POINT,
    token=TOKEN,
    copy=COPY,
)
node = Program("preamble.mjs", "js", "node/recipes.mjs", "node recipes.mjs", point=POINT)
java = Program("Preamble.java", "java", "java/Preamble.java", f"{JAVA} Preamble.java", point=POINT, token=TOKEN, both=BOTH)
ruby = Program("preamble.rb", "ruby", "programs/recipes.rb", "ruby recipes.rb", point=POINT)
php = Program("preamble.php", "php", "php/recipes.php", "php recipes.php", point=POINT)
rust = Program("preamble.rs", "text", "rslock/src/main.rs", "cargo run --quiet --offline --target-dir .", point=POINT)

# Those of `outages.py`.
HOLDERS = {
    "java": Program(
        "holders/Holders.java",
        "java",
        "java/Holders.java",
        f"{JAVA} Holders.java",
        sentinel=SENTINEL,
        replicated=REPLICATED,
        spring=SPRING,
        shedlock=SHEDLOCK,
        unknown=UNKNOWN,
        cluster=CLUSTER_CLIENTS,
    ),
    "go": Program("holders/holders.go", "go", "go/holders/main.go", "go run -buildvcs=false ./holders", sentinel=SENTINEL),
    "js": Program(
        "holders/holders.mjs", "js", "node/holders.mjs", "node holders.mjs", sentinel=SENTINEL, redlock=REDLOCK, cluster=CLUSTER_CLIENTS
    ),
    "node-redis": Program("holders/node-redis.mjs", "js", "node/node-redis.mjs", "node node-redis.mjs"),
    "python": Program(
        "holders/holders.py",
        "python",
        "python/holders.py",
        "venv/bin/python holders.py",
        sentinel=SENTINEL,
        any_node=ANY_NODE,
        as_cluster=AS_CLUSTER,
        cluster=CLUSTER_CLIENTS,
    ),
    "shell": Program("holders/holders.sh", "sh", "programs/holders.sh", "bash holders.sh"),
}
# That of `repeats.py`.
REPEATS = Program("Repeats.java", "java", "java/Repeats.java", f"{JAVA} Repeats.java", sentinel=SENTINEL, unknown=UNKNOWN)
