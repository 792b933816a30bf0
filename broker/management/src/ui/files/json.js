// JSON parsing and serialization that preserves large integers, such as 64-bit IDs, by using BigInt.

/** False in older browsers, which would round large integers. */
export const isExact = 'rawJSON' in JSON;

export function parse(text) {
  return JSON.parse(text, (_, value, { source = '' }) => {
    const isRounded = typeof value === 'number' && !Number.isSafeInteger(value) && /^-?\d+$/.test(source);
    return isRounded ? BigInt(source) : value;
  });
}

/** Parses user input for `stringify`. Numbers keep their source text, so that `1.0` doesn't become an integer. */
export function parseInput(text) {
  return JSON.parse(text, (_, value, { source = '' }) => (typeof value === 'number' ? JSON.rawJSON(source) : value));
}

export function stringify(object) {
  return JSON.stringify(object, (_, value) => (typeof value === 'bigint' ? JSON.rawJSON(String(value)) : value));
}

/** Matches one JSON token: a string, an empty object or array, a delimiter, or a number or literal. */
const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Maximum indentation depth. Without it, a short payload of nested brackets would expand to a huge text. */
const DEPTH_MAX = 20;

/** Pretty-prints JSON, changing only whitespace. Returns null if the text is not JSON. */
export function indent(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newLine = (change) => {
    depth += change;
    return `\n${'  '.repeat(Math.min(depth, DEPTH_MAX))}`;
  };
  return text
    .match(TOKEN)
    .map((token) => {
      if (token === '{' || token === '[') return token + newLine(1);
      if (token === '}' || token === ']') return newLine(-1) + token;
      if (token === ',') return token + newLine(0);
      return token === ':' ? ': ' : token;
    })
    .join('');
}
