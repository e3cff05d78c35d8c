// The JavaScript recipes. `outages.py` describes what they do.
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import Redlock from "redlock";

const password = process.env.TENURE_PASSWORD;
const tag = process.env.TAG;
let inside = 0;

async function writeReport() {
  console.log(inside++ ? "twice ioredis" : "ioredis");
  await sleep(100);
  inside--;
}

function connect() {
  if (tag) {
    RECIPE(cluster)
    return locks;
  }
  RECIPE(sentinel)
  return locks;
}

const locks = connect();
RECIPE(redlock)

async function takeTurns() {
  for (;;) {
    await redlock.using([`${tag}turns-ioredis`], 30000, writeReport).catch((error) => console.error("ioredis", error.message));
    await sleep(50);
  }
}

const forever = Promise.all([takeTurns(), takeTurns()]);
for (let number = 0; number < 5; number++) {
  redlock.using([`${tag}held-ioredis-${number}`], 30000, () => forever);
  await sleep(3000);
}
