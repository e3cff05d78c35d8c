// The JavaScript libraries. `programs.py` describes the protocol.
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { createInterface } from "node:readline";

import * as sesamecare from "@sesamecare-oss/redlock";
import { LockFactory } from "@verrou/core";
import { redisStore } from "@verrou/core/drivers/redis";
import Redis from "ioredis";
// verrou and redlock don't support a later version.
import Redis5 from "ioredis-5";
import { Mutex, Semaphore } from "redis-semaphore";
import * as redlock from "redlock";

function connect({ url, addresses, client }) {
  if (client !== "sentinel") return new Redis(url);
  const sentinels = addresses.map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
  return new Redis({ name: "clients", sentinels });
}

function openRedisSemaphore({ kind, name, ttl, permits, ...servers }) {
  let loss;
  const create = (options) => {
    // The default renews at 80% of the TTL, by the client's clock, and polls every 10 ms.
    const times = { lockTimeout: ttl, refreshInterval: ttl / 3, retryInterval: 100 };
    options = { ...options, ...times, onLockLost: (error) => (loss = error) };
    return kind === "semaphore" ? new Semaphore(redis, name, permits, options) : new Mutex(redis, name, options);
  };
  const redis = connect(servers);
  let lock;
  return {
    acquire(wait) {
      lock = create(wait ? { acquireTimeout: Infinity } : { acquireAttemptsLimit: 1 });
      return lock.tryAcquire();
    },
    release() {
      if (loss) throw loss;
      return lock.release();
    },
  };
}

function openRedlock({ Redlock, ResourceLockedError }, redis, { name, ttl }) {
  const manager = new Redlock([redis]);
  let lock;
  return {
    async acquire(wait) {
      try {
        lock = await manager.acquire([name], ttl, { retryCount: wait ? -1 : 0 });
      } catch (error) {
        const votes = (await error.attempts?.at(-1))?.votesAgainst;
        if (votes?.get(redis) instanceof ResourceLockedError) return false;
        throw error;
      }
    },
    renew: async () => (lock = await lock.extend(ttl)),
    release: () => lock.release(),
  };
}

function openVerrou({ name, ttl, url }) {
  const lock = new LockFactory(redisStore({ connection: new Redis5(url) }).factory()).createLock(name, ttl);
  return {
    acquire: (wait) => (wait ? lock.acquire({ retry: { timeout: "1h" } }) : lock.acquireImmediately()),
    renew: () => lock.extend(),
    release: () => lock.release(),
  };
}

const LIBRARIES = {
  "@sesamecare-oss/redlock": (target) => openRedlock(sesamecare, connect(target), target),
  "@verrou/core": openVerrou,
  "redis-semaphore": openRedisSemaphore,
  redlock: (target) => openRedlock({ ...redlock, Redlock: redlock.default }, new Redis5(target.url), target),
};

async function serve(socket) {
  let lock;
  async function answer(request) {
    if (!lock) {
      const [library, kind, name, ttl, permits, , list, client] = request.split(" ");
      const addresses = list.split(",");
      const servers = { url: `redis://${addresses[0]}`, addresses, client };
      lock = LIBRARIES[library]({ kind, name, ttl: Number(ttl), permits: Number(permits), ...servers });
      return `yes ${JSON.parse(readFileSync(`node_modules/${library}/package.json`)).version.replace(/^v/, "")}`;
    }
    const result = await (lock[request] ? lock[request]() : lock.acquire(request === "wait"));
    return result === false ? "no" : "yes";
  }
  for await (const request of createInterface({ input: socket })) {
    const reply = await answer(request).catch((error) => {
      console.error(error);
      return `error ${String(error).replaceAll("\n", " ")}`;
    });
    socket.write(`${reply}\n`);
  }
}

const server = createServer(serve).listen(0, "127.0.0.1", () => console.log(String(server.address().port)));
process.stdin.on("end", () => process.exit()).resume();
