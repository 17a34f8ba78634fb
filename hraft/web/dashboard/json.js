// Reads and indents JSON values.

// Matches a string, an empty object or array, a punctuation mark, or white space. Numbers and literals are left as they are.
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g;
const INDENTED_LEVELS_COUNT = 20;

// Return the value of a JSON text, or undefined if the text is not valid JSON.
export function parsed(text) {
  try {
    return JSON.parse(text.trim());
  } catch {
    return undefined;
  }
}

// Indent valid JSON by moving only its white space. `JSON.stringify` would round numbers, and reorder or drop fields.
export function indented(text) {
  let depth = 0;
  const newLine = () => `\n${'  '.repeat(Math.min(depth, INDENTED_LEVELS_COUNT))}`;
  return text.replace(TOKEN, (token) => {
    switch (token) {
      case '{':
      case '[':
        depth += 1;
        return token + newLine();
      case '}':
      case ']':
        depth -= 1;
        return newLine() + token;
      case ',':
        return token + newLine();
      case ':':
        return ': ';
      default:
        return token.trim();
    }
  });
}
