// JSON that keeps all digits of large integers, such as 64-bit ids. They are BigInts in between.

/** False in older browsers, which would round these numbers. */
export const isExact = 'rawJSON' in JSON;

export function parse(text) {
  return JSON.parse(text, (_, value, { source }) => {
    const isRounded = typeof value === 'number' && !Number.isSafeInteger(value) && /^-?\d+$/.test(source);
    return isRounded ? BigInt(source) : value;
  });
}

/** Parses a user's input for `stringify`. Each number keeps its text, so that `1.0` does not become an integer. */
export function parseInput(text) {
  return JSON.parse(text, (_, value, { source }) => (typeof value === 'number' ? JSON.rawJSON(source) : value));
}

export function stringify(object) {
  return JSON.stringify(object, (_, value) => (typeof value === 'bigint' ? JSON.rawJSON(String(value)) : value));
}

/** A string, an empty object or array, a delimiter, or a number or literal. */
const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Levels with further indentation. Otherwise a short payload of brackets would need a huge text. */
const DEPTH_MAX = 20;

/** Indents a JSON text and changes only its white space. Returns null if the text is not JSON. */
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
