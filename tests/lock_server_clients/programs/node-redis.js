// The usual recipe with node-redis, and the commands that a Redis does not have.
const assert = require("node:assert");
const { createClient } = require("redis");

const RELEASE =
  'if redis.call("GET", KEYS[1]) == ARGV[1] then return redis.call("DEL", KEYS[1]) else return 0 end';

async function main() {
  const [one, two] = [createClient(), createClient()];
  await one.connect();
  await two.connect();

  const take = { condition: "NX", expiration: { type: "PX", value: 30000 } };
  assert.equal(await one.set("node-redis", "one", take), "OK");
  assert.equal(await two.set("node-redis", "two", take), null);
  const [value, token] = await one.mGet(["node-redis", "node-redis:token"]);
  assert.equal(value, "one");

  const waits = two.sendCommand(["TENURE.LOCK", "node-redis", "two", "PX", "30000", "WAIT", "10000"]);
  const release = (client, name) => client.eval(RELEASE, { keys: ["node-redis"], arguments: [name] });
  assert.equal(await one.eval(RELEASE, { keys: ["node-redis"], arguments: ["two"] }), 0);
  assert.equal(await release(one, "one"), 1);
  assert((await waits) > Number(token));
  assert.equal(await release(two, "two"), 1);
  one.destroy();
  two.destroy();
  console.log("1 passed");
}

main();
