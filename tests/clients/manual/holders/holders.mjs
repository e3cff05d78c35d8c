// The JavaScript recipes for a group. `outages.py` describes what they do.
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import Redlock from "redlock";

const password = process.env.TENURE_PASSWORD;
let inside = 0;

async function writeReport() {
  console.log(inside++ ? "twice ioredis" : "ioredis");
  await sleep(100);
  inside--;
}

RECIPE(sentinel)
RECIPE(redlock)

async function takeTurns() {
  for (;;) {
    await redlock.using(["turns-ioredis"], 30000, writeReport).catch((error) => console.error("ioredis", error.message));
    await sleep(50);
  }
}

const forever = Promise.all([takeTurns(), takeTurns()]);
for (let number = 0; number < 5; number++) {
  redlock.using([`held-ioredis-${number}`], 30000, () => forever);
  await sleep(3000);
}
