// Reads and indents JSON values, and locates their syntax errors.

// Matches a string, an empty object or array, a punctuation mark, or white space. Numbers and literals are left as they are.
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g;
const INDENTED_LEVELS_COUNT = 20;

const withoutMark = (text) => text.replace(/^\ufeff/, '');
const withoutSpace = (token) => (token.startsWith('"') ? token : token.replace(/\s/g, ''));

// Return the value of a JSON text, or undefined if the text is not valid JSON.
export function parsed(text) {
  try {
    return JSON.parse(withoutMark(text));
  } catch {
    return undefined;
  }
}

// Return whether a text is a JSON object or array, or begins like one. `[News]`, `{name}` and `{price:.2f}` do not.
export const looksLikeJson = (text) => /^\s*(\{\s*(["']|\w+:\s)|\[\s*(["'{[]|-?[\d.]+\s*,))/.test(text) || parsed(text) instanceof Object;

// Indent valid JSON by moving only its white space. `JSON.stringify` would round numbers, and reorder or drop fields. A byte
// order mark and a final line break stay where they are.
export function indented(text) {
  let depth = 0;
  const newLine = () => `\n${'  '.repeat(Math.min(depth, INDENTED_LEVELS_COUNT))}`;
  const body = text.replace(TOKEN, (token) => {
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
        return withoutSpace(token);
    }
  });
  const mark = text.startsWith('\ufeff') ? '\ufeff' : '';
  const end = text.endsWith('\n') ? '\n' : '';
  return mark + body + end;
}

// Remove the white space between the tokens of valid JSON.
export const compacted = (text) => text.replace(TOKEN, withoutSpace);

// Return the first syntax error as `{reason, position}`, or null for valid JSON. `position` is an index into `text`, or null if
// the browser does not reveal it.
export function syntaxErrorIn(text) {
  const json = withoutMark(text);
  const message = errorMessageFor(json);
  if (message === null) return null;
  const position = positionIn(json, message);
  if (position === null) return { reason: message, position };
  const reason = message.replace(/^JSON\.parse: /, '').replace(/( in JSON)? at (position|line) \d.*|, (\.\.\.)?".*/s, '');
  return { reason, position: text.length - json.length + position };
}

function errorMessageFor(json) {
  try {
    JSON.parse(json);
    return null;
  } catch (error) {
    return error.message;
  }
}

function positionIn(json, message) {
  // This message of Chromium quotes the text, but has no position. The token is at the end of the shortest beginning of the text
  // that gets the same kind of message.
  const isAboutToken = (words) => /^Unexpected token '/.test(words);
  if (isAboutToken(message)) {
    let validLength = 0;
    let invalidLength = json.length;
    while (invalidLength - validLength > 1) {
      const length = Math.floor((validLength + invalidLength) / 2);
      if (isAboutToken(errorMessageFor(json.slice(0, length)))) invalidLength = length;
      else validLength = length;
    }
    return validLength;
  }
  if (message.startsWith('Unexpected end')) return json.length;
  const inChromium = message.match(/ at position (\d+)/);
  if (inChromium) return Number(inChromium[1]);
  const inFirefox = message.match(/ at line (\d+) column (\d+) of the JSON data$/);
  if (!inFirefox) return null;
  const linesBefore = json.split('\n').slice(0, inFirefox[1] - 1);
  return linesBefore.reduce((sum, line) => sum + line.length + 1, 0) + (inFirefox[2] - 1);
}
