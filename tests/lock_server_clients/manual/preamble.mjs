// What the manual's JavaScript recipes take for granted. Usage: node preamble.mjs RECIPE PORT
import Redis from "ioredis";
import Redlock, { ExecutionError } from "redlock";

const observer = new Redis(Number(process.argv[3]));

async function writeReport() {
  console.log("held", await observer.exists("report"));
}

const recipes = {
  async point() {
    RECIPE(point)
  },
  // The mistake that the manual warns of.
  async eachNode() {
    const redlock = new Redlock([7401, 7402, 7403].map((port) => new Redis(port)), { retryCount: 2 });
    try {
      await redlock.acquire(["other"], 30000);
    } catch (error) {
      console.log(error instanceof ExecutionError ? "no quorum" : error);
    }
  },
};

await recipes[process.argv[2]]();
process.exit(0);
