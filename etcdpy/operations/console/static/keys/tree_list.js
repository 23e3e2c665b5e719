// Shows the tree of keys and loads more of it while the user scrolls.

import {keyLabel} from "../bytes.js";
import {button, counted, element, isEditing, replaceChildren} from "../dom.js";
import {isAborted} from "../errors.js";
import {prefixErrorView} from "../permissions.js";
import {VirtualList} from "../virtual_list.js";
import {Directory, NextPage, Tree} from "./tree.js";

// The next page is loaded when the view gets within this many rows of the end.
const ROWS_AHEAD = 150;
// Deeper rows are not indented further, so that their names have room.
const DEPTH_MAX = 12;

export class TreeList {
  /**
   * `onSelect(key)` is called when the user selects a key, `onDelete(prefix)` when they want to delete a directory.
   */
  constructor({prefix = "", separator, revision = "", key = "", signal, onSelect, onDelete}) {
    this.tree = new Tree({prefix, separator, revision, selectedKey: key, signal});
    this.nodes = [];
    this.selectedKey = key;
    this.hasFailed = false;
    this.onSelect = onSelect;
    this.onDelete = onDelete;
    this.list = new VirtualList({
      label: "Keys",
      role: "tree",
      render: (index) => this.#indentedRow(this.nodes[index]),
      onActivate: (index) => this.#activate(this.nodes[index]),
      onKey: (event) => this.#handleKey(event),
      onScroll: (first, last) => this.#load(first, last),
    });
    this.summary = element("div", {class: "summary", role: "status"});
    this.element = element("div", {class: "key-list"}, this.summary, this.list.element);
    this.#refresh();
  }

  /** The revision after which writes may be missing from the list, or 0 if it shows nothing yet. */
  get listedAt() {
    return this.tree.listedAt;
  }

  /** Mark a key as the selected one. */
  select(key) {
    this.selectedKey = key;
    this.list.refresh();
  }

  #refresh() {
    this.nodes = this.tree.visibleNodes();
    this.list.setCount(this.nodes.length);
  }

  /** Load the pages and counts that the rows in view need. */
  async #load(first, last) {
    if (this.hasFailed) {
      return;
    }
    const {root} = this.tree;
    const page = this.nodes.slice(first, last + ROWS_AHEAD).find((one) => {
      return one instanceof NextPage && !one.directory.isLoading;
    });
    const directories = this.nodes.slice(first, last).filter((one) => one instanceof Directory);
    try {
      if (page) {
        await this.tree.loadPage(page.directory);
        this.#refresh();
      }
      if (await this.tree.loadCounts([root, ...directories])) {
        replaceChildren(this.summary, root.count ? counted(root.count, "key") : this.#emptyText());
        this.list.refresh();
      }
    } catch (error) {
      if (!isAborted(error)) {
        this.#showError(error);
      }
    }
  }

  #emptyText() {
    if (this.tree.root.prefix || this.tree.revision) {
      return "There are no such keys.";
    }
    return [
      "The store is empty. To add the first key, switch on Edit and choose New key, or run ",
      element("code", {}, "etcdpyctl put greeting hello"),
      ".",
    ];
  }

  #showError(error) {
    this.hasFailed = true;
    const retry = () => {
      this.hasFailed = false;
      this.summary.textContent = "";
      this.list.element.hidden = false;
      this.list.refresh();
    };
    // Nothing else can be shown without the first page.
    this.list.element.hidden = !this.tree.root.children.length;
    const {root, signal} = this.tree;
    replaceChildren(this.summary, prefixErrorView(error, retry, {view: "keys", parameters: {prefix: root.prefix}, signal}));
  }

  #indentedRow(node) {
    const row = this.#row(node);
    row.style.setProperty("--indents", Math.min(node.depth, DEPTH_MAX) - 1);
    return row;
  }

  #row(node) {
    const properties = {class: "row", role: "treeitem", "aria-level": node.depth};
    if (node instanceof NextPage) {
      return element("div", {...properties, class: "row loading"}, "Loading…");
    }
    if (node instanceof Directory) {
      return element(
        "div",
        {...properties, "aria-expanded": String(node.isOpen)},
        element("span", {class: "marker", "aria-hidden": "true"}, node.isOpen ? "▾" : "▸"),
        element("span", {class: "name"}, keyLabel(node.name)),
        element("span", {class: "count"}, node.count === null ? "" : node.count.toLocaleString("en")),
        !this.tree.revision && this.#deleteButton(node),
      );
    }
    properties["aria-selected"] = node.key === this.selectedKey && "true";
    const name = element("span", {class: "name"}, keyLabel(node.name) || "(this key)");
    return element("div", properties, element("span", {class: "marker"}), name);
  }

  /** Create the delete button. Keyboard users press the Delete key instead. */
  #deleteButton(node) {
    const onclick = (event) => {
      event.stopPropagation();
      this.onDelete(node.prefix);
    };
    const label = `Delete ${keyLabel(node.prefix)}`;
    return button("Delete", onclick, {class: "danger edit-only", tabindex: "-1", "aria-label": label});
  }

  #activate(node) {
    if (node instanceof Directory) {
      node.isOpen = !node.isOpen;
      this.#refresh();
    } else if (!(node instanceof NextPage)) {
      this.onSelect(node.key);
    }
  }

  /** The right arrow opens a directory. The left arrow closes it, or goes to its parent. Delete deletes it. */
  #handleKey(event) {
    const node = this.nodes[this.list.active];
    if (event.key === "ArrowRight" && node instanceof Directory && !node.isOpen) {
      this.#activate(node);
    } else if (event.key === "ArrowLeft" && node instanceof Directory && node.isOpen) {
      this.#activate(node);
    } else if (event.key === "ArrowLeft" && node && node.depth > 1) {
      let index = this.list.active;
      while (this.nodes[index].depth >= node.depth) {
        index -= 1;
      }
      this.list.activate(index);
    } else if (event.key === "Delete" && node instanceof Directory && isEditing() && !this.tree.revision) {
      this.onDelete(node.prefix);
    } else {
      return;
    }
    event.preventDefault();
  }
}
