// Shows search results as they are found.

import {keyLabel} from "../bytes.js";
import {button, counted, element, replaceChildren} from "../dom.js";
import {isAborted} from "../errors.js";
import {prefixErrorView} from "../permissions.js";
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
    this.summary = element("div", {role: "status"});
    this.stop = button("Stop", () => this.stopping.abort());
    this.element = element("div", {class: "key-list"}, element("div", {class: "summary"}, this.summary, this.stop), this.list.element);
    this.#run({prefix, search, values, revision}, AbortSignal.any([signal, this.stopping.signal]));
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

  async #run(parameters, signal) {
    const {prefix, search, values, revision} = parameters;
    const options = {prefix, text: search, isInValues: Boolean(values), revision, signal};
    this.keys = [];
    this.list.setCount(0);
    replaceChildren(this.summary, "Searching…");
    this.stop.hidden = false;
    try {
      for await (const {found, searched, total} of searchKeys(options)) {
        this.keys.push(...found);
        this.list.setCount(this.keys.length);
        const progress = `${searched.toLocaleString("en")} of ${counted(total, "key")}`;
        this.summary.textContent = `${this.keys.length.toLocaleString("en")} found, searched ${progress}`;
      }
    } catch (error) {
      if (isAborted(error)) {
        this.summary.append(" (stopped)");
      } else {
        replaceChildren(this.summary, prefixErrorView(error, () => this.#run(parameters, signal), {view: "keys", parameters, signal}));
      }
    } finally {
      this.stop.hidden = true;
    }
  }
}
