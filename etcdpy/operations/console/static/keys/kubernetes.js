// Shows protobuf-encoded Kubernetes objects: `k8s\0`, then a `runtime.Unknown` message that wraps the object.
//
// The Kubernetes schemas are not available here, so only the kind and metadata are named. Other fields are numbered.

import {asciiLabel, toArray, toReadableText, toText} from "../bytes.js";
import {toYaml as treeToYaml} from "./json.js";

const MAGIC = "k8s\0";
const VARINT = 0;
const FIXED64 = 1;
const LENGTH = 2;
const FIXED32 = 5;
const NESTED_MAX = 32;

const UNKNOWN = {typeMeta: 1, raw: 2};
const TYPE_META = {1: "apiVersion", 2: "kind"};
const METADATA = {
  1: "name",
  2: "generateName",
  3: "namespace",
  5: "uid",
  6: "resourceVersion",
  7: "generation",
  8: "creationTimestamp",
  9: "deletionTimestamp",
  11: "labels",
  12: "annotations",
  13: "ownerReferences",
  14: "finalizers",
  17: "managedFields",
};
const MAPS = new Set(["labels", "annotations"]);
// Kinds, labels and annotations are text. If one is no valid UTF-8, its bytes are escaped.
const showText = (value = "") => JSON.stringify(toText(String(value)) ?? asciiLabel(value));

/** Return whether a value is a Kubernetes object in protobuf. */
export function isKubernetes(bytes) {
  return bytes.startsWith(MAGIC);
}

/** Return the object as YAML, or null if it cannot be decoded. */
export function toYaml(bytes) {
  const outer = readFields(bytes.slice(MAGIC.length));
  const type = outer && readFields(find(outer, UNKNOWN.typeMeta) ?? "");
  const object = outer && readFields(find(outer, UNKNOWN.raw) ?? "");
  if (!type || !object) {
    return null;
  }
  const [metadata, ...rest] = object;
  const pairs = type.map(({number, value}) => [`"${TYPE_META[number] ?? number}"`, showText(value)]);
  if (metadata?.number === 1 && typeof metadata.value === "string" && readFields(metadata.value)) {
    pairs.push(['"metadata"', showMetadata(readFields(metadata.value))]);
  } else if (metadata) {
    rest.unshift(metadata);
  }
  return treeToYaml({pairs: [...pairs, ...showFields(rest, 0).pairs]});
}

function find(fields, number) {
  return fields.find((one) => one.number === number)?.value;
}

function showMetadata(fields) {
  const pairs = new Map();
  for (const {number, value} of fields) {
    const name = METADATA[number] ?? `${number}`;
    if (MAPS.has(name)) {
      const entry = readFields(value) ?? [];
      const map = pairs.get(name) ?? {pairs: []};
      map.pairs.push([showText(find(entry, 1)), showText(find(entry, 2))]);
      pairs.set(name, map);
    } else if (name === "managedFields") {
      pairs.set(name, JSON.stringify("(not shown)"));
    } else if (value !== "") {
      add(pairs, name, showValue(value, 0));
    }
  }
  return {pairs: Array.from(pairs, ([name, node]) => [`"${name}"`, node])};
}

function showFields(fields, depth) {
  const pairs = new Map();
  for (const {number, value} of fields) {
    add(pairs, `"${number}"`, showValue(value, depth));
  }
  return {pairs: [...pairs]};
}

/** Add a field. Repeated fields become a list. */
function add(pairs, name, node) {
  const before = pairs.get(name);
  if (before === undefined) {
    pairs.set(name, node);
  } else if (before.isRepeated) {
    before.items.push(node);
  } else {
    pairs.set(name, {items: [before, node], isRepeated: true});
  }
}

/** Return the bytes as text if readable, or else as a message's fields. As a last resort, return their length. */
function showValue(value, depth) {
  if (typeof value !== "string") {
    return String(value);
  }
  const text = toReadableText(value);
  if (text !== null) {
    return JSON.stringify(text);
  }
  const fields = depth < NESTED_MAX ? readFields(value) : null;
  return fields ? showFields(fields, depth + 1) : JSON.stringify(`(${value.length} bytes)`);
}

/** Return the fields of a message as `{number, value}`, or null if the bytes are not a valid message. */
function readFields(bytes) {
  const array = toArray(bytes);
  const view = new DataView(array.buffer);
  const fields = [];
  let position = 0;
  const readVarint = () => {
    let result = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = array[position++];
      if (byte === undefined) {
        break;
      }
      result |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) {
        return BigInt.asIntN(64, result);
      }
    }
    throw new RangeError("a varint without end");
  };
  const readValue = {
    [VARINT]: readVarint,
    [FIXED64]: () => view.getBigInt64((position += 8) - 8, true),
    [FIXED32]: () => view.getInt32((position += 4) - 4, true),
    [LENGTH]: () => {
      const size = Number(readVarint());
      if (size < 0 || position + size > array.length) {
        throw new RangeError("a field without end");
      }
      return bytes.slice(position, (position += size));
    },
  };
  try {
    while (position < array.length) {
      const tag = Number(readVarint());
      const read = readValue[tag & 7];
      if (!read || tag < 8) {
        return null;
      }
      fields.push({number: tag >>> 3, value: read()});
    }
  } catch (error) {
    if (error instanceof RangeError) {
      return null;
    }
    throw error;
  }
  return fields;
}
