// node-redis with its defaults, in an application that repeats no release. `outages.py` describes what it does.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { createSentinel } from "redis";

const password = process.env.TENURE_PASSWORD;
const report = (error) => console.error("node-redis", error.message);
const locks = await createSentinel({
  name: "demo",
  sentinelRootNodes: [7401, 7402, 7403].map((port) => ({ host: "127.0.0.1", port })),
  nodeClientOptions: { password },
  sentinelClientOptions: { password },
}).on("error", report).connect();
const RELEASE = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])";
let inside = 0;

async function takeTurns() {
  for (;;) {
    const value = randomUUID();
    if (await locks.set("turns-node-redis", value, { NX: true, PX: 30000 }).catch(report)) {
      console.log(inside++ ? "twice node-redis" : "node-redis");
      await sleep(100);
      inside--;
      await locks.eval(RELEASE, { keys: ["turns-node-redis"], arguments: [value] }).catch(report);
    }
    await sleep(50);
  }
}

takeTurns();
takeTurns();
for (let number = 0; number < 5; number++) {
  const name = `held-node-redis-${number}`;
  await locks.set(name, "mine", { NX: true, PX: 30000 });
  setInterval(() => locks.pExpire(name, 30000).catch(report), 10000);
  await sleep(3000);
}
