// The same as take.py with ioredis, and two clients at a time: take.js SECONDS FILE
const { createWriteStream } = require("node:fs");
const Redis = require("ioredis");

const KEYS = 3;
const MINE = 'if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call';
const [seconds, path] = [Number(process.argv[2]), process.argv[3]];
const random = (below) => Math.floor(Math.random() * below);

async function client(number, out) {
  const redis = new Redis();
  redis.defineCommand("releaseLock", { numberOfKeys: 1, lua: `${MINE}("del",KEYS[1]) else return 0 end` });
  redis.defineCommand("extendLock", { numberOfKeys: 1, lua: `${MINE}("pexpire",KEYS[1],ARGV[2]) else return 0 end` });
  const mine = {};
  const end = Date.now() + seconds * 1000;
  while (Date.now() < end) {
    const key = `history:${random(KEYS)}`;
    const does = ["take", "take", "release", "extend", "read"][random(5)];
    const ttl = 2 + random(39);
    if (does === "take") mine[key] = `${path}:${number}:${random(2 ** 40)}`;
    const value = mine[key] ?? "nobody's";
    const call = process.hrtime.bigint();
    let answer;
    if (does === "take") answer = (await redis.set(key, value, "PX", ttl, "NX")) === "OK";
    else if (does === "release") answer = (await redis.releaseLock(key, value)) === 1;
    else if (does === "extend") answer = (await redis.extendLock(key, value, ttl)) === 1;
    else {
      const [holder, token] = await redis.mget(key, `${key}:token`);
      answer = [holder, token && Number(token)];
    }
    const end = process.hrtime.bigint();
    const [first, ...rest] = JSON.stringify([key, does, value, ttl, answer]).slice(1).split(",");
    out.write(`[${first},${call},${end},${rest.join(",")}\n`);
    await new Promise((done) => setTimeout(done, random(3)));
  }
  redis.disconnect();
}

const out = createWriteStream(path);
Promise.all([client(1, out), client(2, out)]).then(() => out.end());
