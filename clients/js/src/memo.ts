/** Wraps a pure function so that it runs only if its arguments differ from the previous ones. */
export function rememberLast<Arguments extends unknown[], T>(compute: (...given: Arguments) => T): typeof compute {
  let last: { given: Arguments; result: T } | undefined;
  return (...given) => {
    if (last?.given.length !== given.length || last.given.some((each, index) => each !== given[index])) {
      last = { given, result: compute(...given) };
    }
    return last.result;
  };
}
