// Compiles src into dist. In a fresh clone it installs the compiler first, which `npm pack` and
// `npm install FOLDER` do not.
import { execFileSync, execSync } from "node:child_process";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";

const compiler = "node_modules/typescript/bin/tsc";
// The standard output belongs to npm, which prints the tarball's name there.
const stdio = ["ignore", 2, 2];
if (!existsSync(compiler)) {
  // The options of the outer npm are inherited, so they are overridden here.
  execSync(
    "npm ci --prefix . --include=dev --omit=optional --ignore-scripts --prefer-offline --no-dry-run --no-global",
    { stdio },
  );
}
rmSync("dist", { recursive: true, force: true });
execFileSync(process.execPath, [compiler], { stdio });

// The thread's program ships as a string: a bundler would leave a file of its own behind.
const source = readFileSync("dist/node/thread.cjs", "utf8");
writeFileSync("dist/node/thread-source.js", `export const source = ${JSON.stringify(source)};\n`);
rmSync("dist/node/thread.cjs");
