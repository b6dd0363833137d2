// Prints the surface of the package distrilock, as it is installed in the current directory, from
// its declarations. The argument is a directory node_modules that has TypeScript.

import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";

const tools = process.argv[2];
const ts = createRequire(import.meta.url)(join(tools, "typescript"));
const { SymbolFlags, TypeFlags, TypeFormatFlags } = ts;

const file = resolve("entries.mts");
writeFileSync(file, 'export * as node from "distrilock";\nexport * as browser from "distrilock/browser";\n');
const program = ts.createProgram([file], {
  strict: true,
  module: ts.ModuleKind.NodeNext,
  target: ts.ScriptTarget.ESNext,
  typeRoots: [join(tools, "@types")],
});
const checker = program.getTypeChecker();

const say = (name, fact) => console.log(`${name}: ${fact}`);
const resolved = (symbol) => (symbol.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol);
const isOurs = (node) => node.getSourceFile().fileName.includes("/node_modules/distrilock/");
const choices = (type) => (type.isUnion() ? type.types : [type]);
const written = (type) => checker.typeToString(type, undefined, TypeFormatFlags.NoTruncation).replaceAll(": ", ":");
const shown = (type) => choices(type).map(written).sort().join(" | ");
const isHidden = (node) => ts.getCombinedModifierFlags(node) & ts.ModifierFlags.NonPublicAccessibilityModifier;

/** The public properties that the package declares, by their names. */
function properties(type) {
  const isPublic = ({ name, declarations }) =>
    !/^#|^__#/.test(name) && declarations?.some((at) => isOurs(at) && !isHidden(at));
  const all = type.flags & (TypeFlags.Object | TypeFlags.Intersection) ? type.getProperties().filter(isPublic) : [];
  // The name of a symbol, such as Symbol.asyncDispose, ends in a number of the compiler's.
  return all.map((each) => [each.name.replace(/^__(@\w+)@\d+$/, "$1"), each]);
}

/** What a program passes in: it may accept more, and require less. */
function input(name, type) {
  for (const choice of choices(type)) {
    const fields = choice.isClass() ? [] : properties(choice);
    if (checker.isTupleType(choice)) {
      const elements = checker.getTypeArguments(choice);
      for (const [place, each] of elements.entries()) input(`${name}[${place} of ${elements.length}]`, each);
    } else if (checker.isArrayType(choice)) {
      say(name, "accepts an array");
      input(`${name}[]`, checker.getTypeArguments(choice)[0]);
    } else if (choice.getCallSignatures().length > 0) {
      const [signature] = choice.getCallSignatures();
      say(name, `accepts a function that returns ${shown(signature.getReturnType())}`);
      for (const [place, each] of signature.parameters.entries())
        result(`${name}(${place})`, checker.getTypeOfSymbol(each));
    } else if (fields.length > 0) say(name, "accepts an object");
    else say(name, `accepts ${written(choice)}`);
    for (const [field, symbol] of fields) {
      if (!(symbol.flags & SymbolFlags.Optional)) say(name, `requires ${field}`);
      input(`${name}.${field}`, checker.getTypeOfSymbol(symbol));
    }
  }
}

/** What a program gets: it may have more properties. */
function result(name, type) {
  const isAnonymous = (choice) => !choice.aliasSymbol && choice.symbol?.name === "__type";
  const signatures = type.getCallSignatures();
  const kinds = choices(type).map((choice) => (isAnonymous(choice) ? "an object" : written(choice)));
  if (signatures.length === 0) say(name, `is ${kinds.sort().join(" | ")}`);
  for (const [field, symbol] of choices(type).filter(isAnonymous).flatMap(properties)) {
    result(`${name}.${field}`, checker.getTypeOfSymbol(symbol));
  }
  for (const signature of signatures) {
    say(name, `returns ${shown(signature.getReturnType())}`);
    parameters(name, signature);
  }
}

function parameters(name, signature) {
  for (const [place, each] of signature.parameters.entries()) {
    const node = each.valueDeclaration;
    if (!checker.isOptionalParameter(node) && !node.dotDotDotToken) say(name, `requires argument ${place}`);
    input(`${name}(${place})`, checker.getTypeOfSymbol(each));
  }
}

function ofType(name, symbol) {
  const type = checker.getDeclaredTypeOfSymbol(symbol);
  const fields = properties(type);
  say(name, "is a type");
  // Only errors are constructed by programs, as in their tests.
  if (symbol.flags & SymbolFlags.Class && type.getProperty("stack")) {
    for (const base of type.getBaseTypes()) say(name, `extends ${written(base)}`);
    for (const each of checker.getTypeOfSymbol(symbol).getConstructSignatures()) parameters(name, each);
  }
  if (fields.every(([, each]) => each.flags & SymbolFlags.Optional)) input(name, type);
  else for (const [field, each] of fields) result(`${name}.${field}`, checker.getTypeOfSymbol(each));
}

for (const entry of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file)))) {
  for (const exported of checker.getExportsOfModule(resolved(entry))) {
    const [name, symbol] = [`${entry.name}.${exported.name}`, resolved(exported)];
    if (symbol.flags & SymbolFlags.Type) ofType(name, symbol);
    if (symbol.flags & SymbolFlags.Class)
      say(name, ts.isTypeOnlyImportOrExportDeclaration(exported.declarations[0]) ? "is no value" : "is a class");
    else if (symbol.flags & SymbolFlags.Value) result(name, checker.getTypeOfSymbol(symbol));
  }
}
