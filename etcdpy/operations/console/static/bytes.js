// Keys and values are byte strings: strings in which each character is one byte.
//
// etcd keys need not be valid UTF-8, and etcd sorts them bytewise. JavaScript compares and slices byte
// strings in the same way.

const decoder = new TextDecoder("utf-8", {fatal: true, ignoreBOM: true});
const lenientDecoder = new TextDecoder("utf-8", {ignoreBOM: true});
const encoder = new TextEncoder();
// Control characters, invisible or unassigned ones, those that change the text direction, and those that look like a space.
const HIDDEN = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/gu;
/** Runs of such characters in text that has lines and tabs. Half a surrogate pair occurs only where a text was cut. */
export const HIDDEN_IN_TEXT = new RegExp(`(?:(?![\\n\\t\\p{Cs}])${HIDDEN.source})+`, "gu");
// Nobody can see a space at either end of a name, and browsers show several spaces as one.
const HIDDEN_SPACES = / {2,}|^ | $/g;
const PIECE = 8192;

/** Return a Uint8Array as a byte string. */
export function fromArray(array) {
  const pieces = [];
  for (let start = 0; start < array.length; start += PIECE) {
    pieces.push(String.fromCharCode(...array.subarray(start, start + PIECE)));
  }
  return pieces.join("");
}

/** Return a byte string as a Uint8Array. */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let index = 0; index < bytes.length; index += 1) {
    array[index] = bytes.charCodeAt(index);
  }
  return array;
}

/** Decode base64 to a Uint8Array. The fallback for older browsers is four times slower. */
export function fromBase64(text) {
  return Uint8Array.fromBase64 ? Uint8Array.fromBase64(text) : toArray(atob(text));
}

/** Encode text as UTF-8. */
export function fromText(text) {
  return fromArray(encoder.encode(text));
}

/** Decode UTF-8. Return null if the bytes are not valid. */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** Return whether text has no control characters besides `\n` and tabs. */
function isReadable(text) {
  return !/[^\P{Cc}\n\t]/u.test(text);
}

/** Decode UTF-8. Return null if the bytes are invalid or the text is not human-readable. */
export function toReadableText(bytes) {
  const text = toText(bytes);
  return text !== null && isReadable(text) ? text : null;
}

/** Decode a UTF-8 text file, allowing any line endings, form feeds and colour codes. Return null for other data. */
export function toEditableText(bytes) {
  const text = toText(bytes);
  return text !== null && isReadable(text.replace(/[\r\f\v\x1a\x1b]/g, "")) ? text : null;
}

/** Return the two hex digits of a byte. */
export function toHex(byte) {
  return byte.charCodeAt(0).toString(16).padStart(2, "0");
}

/** Return the byte with these hex digits. */
export function fromHex(digits) {
  return String.fromCharCode(parseInt(digits, 16));
}

/** Return a key as one line of text. Bytes that cannot be shown are escaped like `\x00`; `fromLabel` decodes them. */
export function keyLabel(key) {
  return valueLabel(key).replace(HIDDEN_SPACES, (spaces) => spaces.replaceAll(" ", escapeByte));
}

/** Like `keyLabel`, for the name of a user, role or member, which is text. */
export function nameLabel(name) {
  return keyLabel(fromText(name));
}

/** Like `keyLabel`, but leave all spaces as they are. */
export function valueLabel(value) {
  const text = toText(escapeBackslashes(value));
  if (text === null) {
    return asciiLabel(value);
  }
  return text.replace(HIDDEN, escapeText);
}

/** Like `valueLabel`, for text. Tabs and line endings stay as they are. */
export function linesLabel(text) {
  return text.replace(/[^\t\r\n]+/g, (piece) => valueLabel(fromText(piece)));
}

/** Escape each byte of a text. */
export function escapeText(text) {
  return fromText(text).replace(/[^]/g, escapeByte);
}

/** Like `valueLabel`, but escape all bytes that are not printable ASCII. */
export function asciiLabel(value) {
  return escapeBackslashes(value).replace(/[^ -~]/g, escapeByte);
}

/** Keep text that looks like an escape apart from a real one. */
function escapeBackslashes(bytes) {
  return bytes.replace(/\\(?=x[0-9A-Fa-f]{2})/g, escapeByte);
}

/** Parse a key typed by the user. It may contain escapes such as `\x00`. */
export function fromLabel(label) {
  return fromText(label).replace(/\\x([0-9A-Fa-f]{2})/g, (_, digits) => fromHex(digits));
}

function escapeByte(byte) {
  return `\\x${toHex(byte)}`;
}

/** Return a function that tests whether bytes contain `wanted`. Text is found in any case, also among binary data. */
export function containing(wanted) {
  const text = toText(wanted)?.toLowerCase();
  const decode = (bytes) => (/[\x80-\xff]/.test(bytes) ? lenientDecoder.decode(toArray(bytes)) : bytes);
  return (bytes) => bytes.includes(wanted) || (text !== undefined && decode(bytes).toLowerCase().includes(text));
}

/** Return the end of the range of all keys with a prefix. */
export function prefixEnd(prefix) {
  const end = prefix.replace(/\xff+$/, "");
  return end ? end.slice(0, -1) + String.fromCharCode(end.charCodeAt(end.length - 1) + 1) : "\0";
}

/** Percent-encode a byte string for a URL. */
export function toUrl(bytes) {
  return bytes.replace(/[^A-Za-z0-9_.~/:@,-]/g, (byte) => `%${toHex(byte).toUpperCase()}`);
}

/** Decode the percent-encoding of `toUrl`. */
export function fromUrl(text) {
  return text.replace(/%([0-9A-Fa-f]{2})/g, (_, digits) => fromHex(digits));
}
