// Downloads the keys under a prefix in the JSON format of `etcdpyctl dump`, which `etcdpyctl apply` reads.

import {call, encodeBytes, prefixRange} from "../api.js";
import {keyLabel, toText} from "../bytes.js";
import {openDialog} from "../dialog.js";
import {counted, element} from "../dom.js";
import {notify} from "../notices.js";
import {download} from "./value.js";

// A value may have more than a megabyte, and a response must fit into one string.
const PAGE_KEYS = 100;

/** Show an explanation, then download the keys as they are at `revision`, or now. */
export async function downloadPrefix(prefix, revision) {
  const progress = element("p", {role: "status"});
  const stopping = new AbortController();
  await openDialog({
    title: prefix ? `Download the keys under ${keyLabel(prefix)}?` : "Download all keys?",
    content: [
      element("p", {}, "The file has their values, including any secrets. Keys with leases are left out."),
      element("p", {}, "Write it to a cluster with ", element("code", {}, "etcdpyctl apply FILE"), "."),
      progress,
    ],
    submitLabel: "Download",
    submit: async () => {
      const dump = new Dump(prefix);
      for await (const keyValues of readPages(prefix, revision, stopping.signal)) {
        keyValues.forEach((one) => dump.add(one));
        progress.textContent = `Read ${counted(dump.count + dump.leasedCount, "key")}.`;
      }
      download(dump.parts(), fileName(prefix));
      const leftOut = dump.leasedCount ? ` Left out ${counted(dump.leasedCount, "key")} with a lease.` : "";
      notify(`Downloaded ${counted(dump.count, "key")}.${leftOut}`);
    },
  });
  stopping.abort();
}

/** Yield the KeyValues of one revision, page by page. A quorum must confirm them: a stale file would undo changes. */
async function* readPages(prefix, revision, signal) {
  const request = {...prefixRange(prefix), limit: PAGE_KEYS, revision};
  for (;;) {
    const {header, kvs = [], more = false} = await call("kv/range", request, signal);
    yield kvs;
    if (!more) {
      return;
    }
    // A link can have the revision "0", which also means now.
    request.revision = Number(request.revision) > 0 ? request.revision : header.revision;
    request.key = encodeBytes(`${atob(kvs.at(-1).key)}\0`);
  }
}

/** The text of a dump. It is not built from an object, because objects move keys such as "10" to the front. */
class Dump {
  #prefix;
  #keys = [];
  #base64Keys = [];
  leasedCount = 0;

  constructor(prefix) {
    this.#prefix = prefix;
  }

  get count() {
    return this.#keys.length + this.#base64Keys.length;
  }

  /** Add a KeyValue as the gateway sends it. */
  add({key, value = "", lease = "0"}) {
    if (lease !== "0") {
      this.leasedCount += 1;
      return;
    }
    const name = atob(key).slice(this.#prefix.length);
    const text = toText(name);
    const entries = text === null ? this.#base64Keys : this.#keys;
    const separator = entries.length ? "," : "";
    entries.push(`${separator}\n    ${JSON.stringify(text ?? encodeBytes(name))}: ${toJson(atob(value), "    ")}`);
  }

  parts() {
    return [
      `{\n  "prefix": ${toJson(this.#prefix, "  ")}`,
      section("keys", this.#keys),
      this.#base64Keys.length ? section("base64_keys", this.#base64Keys) : [],
      "\n}\n",
    ].flat(2);
  }
}

function section(name, entries) {
  return [`,\n  "${name}": {`, entries, entries.length ? "\n  }" : "}"];
}

function toJson(bytes, indent) {
  const text = toText(bytes);
  return text === null ? `{\n${indent}  "base64": "${encodeBytes(bytes)}"\n${indent}}` : JSON.stringify(text);
}

function fileName(prefix) {
  const words = prefix.match(/[A-Za-z0-9]+/g) ?? ["keys"];
  return `${words.join("-").slice(0, 100)}.json`;
}
