// Formats JSON as indented JSON or as YAML. `JSON.parse` would round numbers and drop repeated names, so tokens are kept.

import {HIDDEN_IN_TEXT} from "../bytes.js";

const TOKEN = /\s*([{}[\],:]|"(?:[^"\\]|\\.)*"|[^\s{}[\],:"]+)/gy;
const INDENT = "  ";
// Text that YAML reads as a string without quotes. Words that are something else in YAML are excluded below.
const PLAIN = /^[A-Za-z_/][\w./@+-]*(?: [\w./@+-]+)*$/;
const YAML_WORD = /^(?:true|false|yes|no|on|off|y|n|null)$/i;

/** Return indented JSON. Throws SyntaxError for other text. */
export function formatJson(text) {
  return jsonLines(parse(text), "");
}

/** Return JSON as YAML. Throws SyntaxError for other text. */
export function jsonToYaml(text) {
  return toYaml(parse(text));
}

/**
 * Return a tree as YAML. Objects are `{pairs: [[name, node]]}` and arrays are `{items: [node]}`. Names and all
 * other nodes are strings that contain a JSON value.
 */
export function toYaml(node) {
  return yamlLines(node, "").replace(/^\n/, "").replace(/^ /, "");
}

function parse(text) {
  JSON.parse(text); // everything below relies on valid JSON
  const tokens = Array.from(text.matchAll(TOKEN), (match) => match[1]);
  let position = 0;
  const next = () => tokens[position++];
  const readNode = () => {
    const token = next();
    if (token === "{") {
      return {pairs: readList("}", () => [next(), (next(), readNode())])};
    }
    return token === "[" ? {items: readList("]", readNode)} : token;
  };
  const readList = (end, readOne) => {
    const list = [];
    while (tokens[position] !== end) {
      list.push(readOne());
      if (tokens[position] === ",") {
        position += 1;
      }
    }
    position += 1;
    return list;
  };
  return readNode();
}

function jsonLines(node, indent) {
  if (typeof node === "string") {
    return node;
  }
  const inner = indent + INDENT;
  const [open, close, lines] = node.pairs
    ? ["{", "}", node.pairs.map(([name, child]) => `${name}: ${jsonLines(child, inner)}`)]
    : ["[", "]", node.items.map((child) => jsonLines(child, inner))];
  return lines.length ? `${open}\n${inner}${lines.join(`,\n${inner}`)}\n${indent}${close}` : open + close;
}

/** Return the YAML for a node that follows `name:`. */
function yamlLines(node, indent) {
  if (typeof node === "string") {
    return ` ${yamlScalar(node, indent)}`;
  }
  const children = node.pairs ?? node.items;
  if (!children.length) {
    return node.pairs ? " {}" : " []";
  }
  const lines = node.pairs
    ? node.pairs.map(([name, child]) => `${indent}${yamlString(name)}:${yamlLines(child, indent + INDENT)}`)
    : // The first line of an item follows its dash.
      node.items.map((child) => `${indent}- ${yamlLines(child, indent + INDENT).trimStart()}`);
  return `\n${lines.join("\n")}`;
}

function yamlString(json) {
  const text = JSON.parse(json);
  return PLAIN.test(text) && !YAML_WORD.test(text) ? text : json;
}

function yamlScalar(json, indent) {
  if (!json.startsWith('"')) {
    return json;
  }
  const text = JSON.parse(json);
  if (/^[^\s].*\n/.test(text) && !text.match(HIDDEN_IN_TEXT)) {
    const end = text.endsWith("\n") ? (text.endsWith("\n\n") ? "+" : "") : "-";
    return `|${end}\n${text.replace(/\n$/, "").replace(/^(?=.)/gm, indent || INDENT)}`;
  }
  return yamlString(json);
}
