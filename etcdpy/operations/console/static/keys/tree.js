// The key tree. A directory is a key prefix that ends with the separator. Directories are read in pages.

import {encodeBytes, prefixRange} from "../api.js";
import {prefixEnd} from "../bytes.js";
import {readRange, readRanges} from "./reads.js";

// Larger pages would delay other clients' requests.
const PAGE_KEYS = 200;
// By default, a transaction is limited to 128 operations.
const COUNTS_MAX = 100;

/** A directory of the tree. `next` is the key at which the next page starts, null after the last page. */
export class Directory {
  constructor(prefix, name, depth) {
    this.prefix = prefix;
    this.name = name;
    this.depth = depth;
    this.children = [];
    this.next = prefix || "\0";
    this.isOpen = false;
    this.isLoading = false;
    this.count = null;
  }
}

/** A key, as a child of a directory. */
class Leaf {
  constructor(key, name, depth) {
    this.key = key;
    this.name = name;
    this.depth = depth;
  }
}

export class Tree {
  /** `revision` is "" for the current state. Directories that contain `selectedKey` are open. */
  constructor({prefix, separator, revision, selectedKey, signal}) {
    this.separator = separator;
    this.revision = revision;
    this.selectedKey = selectedKey;
    this.signal = signal;
    this.root = new Directory(prefix, "", 0);
    this.root.isOpen = true;
    /** The revision of the store when the first page was read, or 0. */
    this.listedAt = 0;
  }

  /**
   * Read the next page of a directory.
   *
   * If a page ends inside a subdirectory, the rest of that subdirectory is skipped, so a directory with a few large
   * subdirectories needs few requests.
   */
  async loadPage(directory) {
    if (directory.isLoading || directory.next === null) {
      return;
    }
    directory.isLoading = true;
    try {
      const {header, kvs = [], more = false} = await this.#range({
        key: encodeBytes(directory.next),
        range_end: encodeBytes(prefixEnd(directory.prefix)),
        limit: PAGE_KEYS,
        keys_only: true,
      });
      this.listedAt ||= header.revision;
      let last = directory.children.at(-1);
      for (const {key: encoded} of kvs) {
        const key = atob(encoded);
        if (last instanceof Directory && key.startsWith(last.prefix)) {
          continue;
        }
        last = this.#childFor(directory, key);
        directory.children.push(last);
      }
      if (!more) {
        directory.next = null;
      } else if (last instanceof Directory) {
        directory.next = prefixEnd(last.prefix);
      } else {
        directory.next = `${last.key}\0`;
      }
    } finally {
      directory.isLoading = false;
    }
  }

  #childFor(directory, key) {
    // A name has at least one byte before the separator: the top level of `/a/b` is `/a/`, not `/`.
    const [start, depth] = [directory.prefix.length, directory.depth + 1];
    const end = this.separator ? key.indexOf(this.separator, start + 1) : -1;
    if (end < 0) {
      return new Leaf(key, key.slice(start), depth);
    }
    const prefix = key.slice(0, end + this.separator.length);
    const child = new Directory(prefix, prefix.slice(start), depth);
    child.isOpen = this.selectedKey.startsWith(prefix);
    return child;
  }

  /** Count the keys in directories. */
  async loadCounts(directories) {
    const missing = directories.filter((one) => one.count === null).slice(0, COUNTS_MAX);
    if (!missing.length) {
      return false;
    }
    for (const one of missing) {
      one.count = "…";
    }
    const requests = missing.map(({prefix}) => this.#withRevision({...prefixRange(prefix), count_only: true}));
    try {
      const responses = await readRanges(requests, this.signal);
      for (const [index, one] of missing.entries()) {
        one.count = Number(responses[index].count ?? 0);
      }
    } catch (error) {
      missing.forEach((one) => (one.count = null));
      throw error;
    }
    return true;
  }

  /** Return the children of all open directories, in the order of display. */
  visibleNodes() {
    const nodes = [];
    const add = (directory) => {
      for (const child of directory.children) {
        nodes.push(child);
        if (child.isOpen) {
          add(child);
        }
      }
      if (directory.next !== null) {
        nodes.push(new NextPage(directory));
      }
    };
    add(this.root);
    return nodes;
  }

  #range(request) {
    return readRange(this.#withRevision(request), this.signal);
  }

  #withRevision(request) {
    return this.revision ? {...request, revision: this.revision} : request;
  }
}

/** The row at the end of a directory that is not completely loaded. Showing it loads the next page. */
export class NextPage {
  constructor(directory) {
    this.directory = directory;
    this.depth = directory.depth + 1;
  }
}
