// Shows search results as they are found.

import {keyLabel} from "../bytes.js";
import {button, counted, element, replaceChildren} from "../dom.js";
import {isAborted} from "../errors.js";
import {VirtualList} from "../virtual_list.js";
import {searchKeys} from "./search.js";

export class ResultList {
  /** `onSelect(key)` is called when the user selects a key. */
  constructor({prefix = "", search, values = "", revision = "", key = "", signal, onSelect}) {
    this.keys = [];
    this.selectedKey = key;
    this.stopping = new AbortController();
    this.list = new VirtualList({
      label: "Search results",
      role: "listbox",
      render: (index) => this.#row(this.keys[index]),
      onActivate: (index) => onSelect(this.keys[index]),
    });
    this.summary = element("span", {role: "status"});
    this.stop = button("Stop", () => this.stopping.abort());
    this.element = element("div", {class: "key-list"}, element("p", {class: "summary"}, this.summary, this.stop), this.list.element);
    const options = {prefix, text: search, isInValues: Boolean(values), revision};
    this.#run({...options, signal: AbortSignal.any([signal, this.stopping.signal])});
  }

  /** Mark a key as the selected one. */
  select(key) {
    this.selectedKey = key;
    this.list.refresh();
  }

  #row(key) {
    const properties = {class: "row", role: "option", "aria-selected": String(key === this.selectedKey)};
    return element("div", properties, element("span", {class: "name"}, keyLabel(key)));
  }

  async #run(options) {
    try {
      for await (const {found, searched, total} of searchKeys(options)) {
        this.keys.push(...found);
        this.list.setCount(this.keys.length);
        const progress = `${searched.toLocaleString("en")} of ${counted(total, "key")}`;
        this.summary.textContent = `${this.keys.length.toLocaleString("en")} found, searched ${progress}`;
      }
    } catch (error) {
      if (!isAborted(error)) {
        replaceChildren(this.summary, element("span", {class: "error"}, error.message));
      }
    } finally {
      this.stop.remove();
    }
  }
}
