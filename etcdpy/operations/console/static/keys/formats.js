// Shows values as text, JSON, YAML, hex, or as a Kubernetes object.

import {HIDDEN_IN_TEXT, escapeText, toEditableText, toHex, toText} from "../bytes.js";
import {element} from "../dom.js";
import {formatJson, jsonToYaml} from "./json.js";
import {isKubernetes, toYaml as kubernetesToYaml} from "./kubernetes.js";

const HEX_ROW = 16;
// Editors on Windows may put a byte order mark before the text.
const MARK = /^\xef\xbb\xbf/;
// The beginning of an object or array, but not of a template or of a section in an INI or TOML file.
const JSON_START = /^\s*(?:\{(?![{%#])|(?:\[\s*)+(?:[\]{"'\d-]|(?:true|false|null)\b|$))/;

/** The formats, in menu order. `convert` returns null if a value is not in that format. */
export const FORMATS = {
  kubernetes: {title: "Kubernetes", convert: (bytes) => (isKubernetes(bytes) ? kubernetesToYaml(bytes) : null)},
  json: {title: "JSON", convert: (bytes) => convertJson(bytes, formatJson)},
  // Text that is not JSON is shown as it is: it may be YAML already.
  yaml: {title: "YAML", convert: (bytes) => convertJson(bytes, jsonToYaml) ?? toEditableText(bytes)},
  text: {title: "Text", convert: toText},
  hex: {title: "Hex", convert: toHexRows},
};

/** Return the nodes for a text. Matches of `hidden` become escapes, which are marked to tell them from the same text. */
export function visibleText(text, hidden = HIDDEN_IN_TEXT) {
  const parts = text.split(new RegExp(`(${hidden.source})`, "u"));
  return parts.map((part, index) => (index % 2 ? element("span", {class: "escape"}, escapeText(part)) : part));
}

/** Return the first format that matches a value. Short JSON, such as a number, is treated as text. */
export function bestFormat(bytes) {
  if (isKubernetes(bytes)) {
    return "kubernetes";
  }
  // Formatting would hide a byte order mark and carriage returns.
  if (!MARK.test(bytes) && !bytes.includes("\r") && isJsonDocument(bytes)) {
    return "json";
  }
  return toText(bytes) === null ? "hex" : "text";
}

/** If a new value looks like JSON but is invalid, describe the problem. Otherwise return null. */
export function jsonFault(key, before, after) {
  const isMeant = /\.json$/i.test(key) || isJsonDocument(before) || JSON_START.test(after.replace(MARK, ""));
  return isMeant ? syntaxError(after) : null;
}

function isJsonDocument(bytes) {
  return /^\s*[[{]/.test(bytes.replace(MARK, "")) && syntaxError(bytes) === null;
}

function syntaxError(bytes) {
  const text = toText(bytes.replace(MARK, ""));
  if (text === null) {
    return "It is not UTF-8.";
  }
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

function convertJson(bytes, convert) {
  const text = toText(bytes.replace(MARK, ""));
  if (text === null) {
    return null;
  }
  try {
    return convert(text);
  } catch {
    return null;
  }
}

/** Return rows with the offset, the bytes in hex and the readable characters. */
function toHexRows(bytes) {
  const rows = [];
  for (let start = 0; start < bytes.length; start += HEX_ROW) {
    const part = bytes.slice(start, start + HEX_ROW);
    const digits = Array.from(part, toHex).join(" ");
    const offset = start.toString(16).padStart(8, "0");
    rows.push(`${offset}  ${digits.padEnd(3 * HEX_ROW - 1)}  ${part.replace(/[^ -~]/g, ".")}`);
  }
  return rows.join("\n");
}
