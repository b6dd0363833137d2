// Takes and releases locks in Node, as ../README.md describes.

const { createInterface } = require("node:readline");

const TTL_MS = 30_000;
/** V8 compiles either side for longer than the first round lasts. */
const WARM_UP_MS = 3000;
const [side, scenario] = process.argv.slice(2);

/** @typedef {{ title: string, pair: (name: string) => Promise<unknown> }} Side */

/** @returns {Promise<Side>} */
async function ours() {
  const { connect, run } = require("distrilock");
  if (scenario === "module") return { title: "distrilock", pair: (name) => run(name, async (_signal) => {}) };
  const client = await connect();
  return { title: "distrilock", pair: async (name) => (await client.lock(name)).release() };
}

/** @returns {Side} */
function theirs() {
  const [Redlock, Redis] = [require("redlock"), require("ioredis")];
  const redlock = new Redlock([new Redis(Number(process.env.REDIS_PORT), "127.0.0.1")]);
  const title = ["redlock", "ioredis"].map((name) => `${name} ${require(`${name}/package.json`).version}`).join(" on ");
  return { title, pair: async (name) => (await redlock.lock(name, TTL_MS)).unlock() };
}

/** @returns {Promise<never>} */
async function main() {
  const { title, pair } = side === "redis" ? theirs() : await ours();
  let orders = 0;
  /** @param {number} ms */
  const round = async (ms) => {
    const began = performance.now();
    let pairs = 0;
    do {
      await pair(scenario === "new" ? `order-${process.pid}-${orders++}` : "bench");
      pairs++;
    } while (performance.now() - began < ms);
    return `${pairs} ${(performance.now() - began) / 1000}`;
  };
  await round(WARM_UP_MS);
  console.log(title);
  for await (const line of createInterface(process.stdin)) console.log(await round(Number(line)));
  process.exit();
}

main();
