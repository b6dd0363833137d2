// Compiles src into dist as ES modules, and into dist/cjs as CommonJS. In a fresh clone it installs
// the compiler first, which `npm pack` and `npm install DIRECTORY` do not.
import { execFileSync, execSync } from "node:child_process";
import { cpSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename } from "node:path";

const compiler = "node_modules/typescript/bin/tsc";
const toml = "node_modules/smol-toml";
// The standard output belongs to npm, which prints the tarball's name there.
const stdio = ["ignore", 2, 2];
if (![compiler, toml].every(existsSync)) {
  // The options of the outer npm are inherited, so they are overridden here. The compiler's
  // program for each platform is an optional dependency.
  execSync(
    "npm ci --prefix . --include=dev --include=optional --ignore-scripts --prefer-offline --no-dry-run --no-global",
    { stdio },
  );
}
rmSync("dist", { recursive: true, force: true });
const compile = (...flags) => execFileSync(process.execPath, [compiler, ...flags], { stdio });
compile();
compile("--module", "commonjs", "--moduleResolution", "bundler", "--noCheck", "--outDir", "dist/cjs");
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');

// The thread's program ships as a string: a bundler would leave a file of its own behind.
const program = `((exports) => {\n${readFileSync("dist/node/thread.cjs", "utf8")}\n})({})`;
const source = JSON.stringify(program);
writeFileSync("dist/node/thread-source.js", `export const source = ${source};\n`);
writeFileSync("dist/cjs/node/thread-source.js", `exports.source = ${source};\n`);
for (const folder of ["dist", "dist/cjs"]) rmSync(`${folder}/node/thread.cjs`);

// The TOML parser ships as a copy, so the tarball installs without a registry.
cpSync(`${toml}/dist`, "dist/node/smol-toml", { recursive: true, filter: (path) => !/\.(ts|cjs)$/.test(path) });
cpSync(`${toml}/LICENSE`, "dist/node/smol-toml/LICENSE");
writeFileSync("dist/node/toml.js", 'export { parse, TomlError } from "./smol-toml/index.js";\n');
cpSync(`${toml}/dist/index.cjs`, "dist/cjs/node/toml.js");

// A program must get one copy of the package's state and classes, whether it uses `import`,
// `require` or both. So Node loads CommonJS for both, through these wrappers, and bundlers take the
// ES modules for both (the condition "module" in package.json).
for (const entry of ["node/index", "browser"]) {
  // `export *` would export `__esModule` too.
  const names = Object.keys(await import(`./dist/${entry}.js`));
  const from = `from "./${basename(entry)}.js";\n`;
  writeFileSync(`dist/cjs/${entry}.mjs`, `export { ${names.join(", ")} } ${from}`);
  writeFileSync(`dist/cjs/${entry}.d.mts`, `export * ${from}`);
}
