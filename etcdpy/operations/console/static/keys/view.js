// The keys view: a tree or search results on the left, and the selected key on the right.

import {fromLabel, keyLabel} from "../bytes.js";
import {button, element, field, numberField, oneAtATime, replaceChildren, toolbarForm} from "../dom.js";
import {link, navigate} from "../location.js";
import {deletePrefix} from "./deletion.js";
import {downloadPrefix} from "./dump.js";
import {createKey} from "./editor.js";
import {showKey} from "./key.js";
import {localNotice} from "./reads.js";
import {ResultList} from "./results.js";
import {TreeList} from "./tree_list.js";

const SEPARATOR = "/";
/** The parameters that decide which keys are listed. The others are `key` and `compare`, a revision of that key. */
const LIST_PARAMETERS = ["prefix", "separator", "flat", "revision", "search", "values"];

/** Show the view. */
export function show(container, parameters, signal) {
  const list = element("section", {class: "list", "aria-label": "Keys"});
  const detail = element("section", {class: "detail", "aria-label": "Selected key"});
  const toolbar = element("div", {class: "toolbar"});
  container.append(toolbar, localNotice("keys", signal, () => reload({compare: shown.compare})), element("div", {class: "panes"}, list, detail));

  let shown = {};
  let rows = null;
  let leavingList = new AbortController();
  let leavingKey = new AbortController();

  const open = (changes) => navigate("keys", {...shown, compare: "", ...changes});

  function showList() {
    leavingList.abort();
    leavingList = new AbortController();
    const options = {
      ...shown,
      separator: separatorOf(shown),
      onSelect: (key) => open({key}),
      onDelete: removePrefix,
      signal: AbortSignal.any([signal, leavingList.signal]),
    };
    rows = shown.search ? new ResultList(options) : new TreeList(options);
    replaceChildren(toolbar, filterForm(shown, reload), !shown.revision && changeButtons(shown, create, removePrefix));
    replaceChildren(list, rows.element);
  }

  /** Apply the changes and reload the list, even if nothing in the form has changed. */
  function reload(changes) {
    list.replaceChildren();
    open(changes);
  }

  async function create() {
    const key = await createKey(shown.prefix ?? "");
    if (key !== null) {
      showList();
      open({key});
    }
  }

  const removePrefix = oneAtATime(async (prefix) => {
    if (await deletePrefix(prefix, rows.listedAt)) {
      showList();
    }
  });

  function update(next) {
    const before = shown;
    shown = next;
    if (LIST_PARAMETERS.some((name) => before[name] !== next[name]) || !list.hasChildNodes()) {
      showList();
    } else {
      rows.select(next.key);
    }
    leavingKey.abort();
    leavingKey = new AbortController();
    container.classList.toggle("has-detail", Boolean(next.key));
    showKey(detail, next, {open, reloadList: showList, signal: AbortSignal.any([signal, leavingKey.signal])});
  }

  update(parameters);
  return update;
}

function filterForm(shown, reload) {
  const isInValues = element("input", {type: "checkbox", name: "values", checked: Boolean(shown.values)});
  const submit = (fields) => reload({
    prefix: fromLabel(fields.prefix),
    separator: fields.separator === SEPARATOR ? "" : fromLabel(fields.separator),
    flat: fields.separator ? "" : "yes",
    search: fromLabel(fields.search),
    values: fields.values ?? "",
    revision: fields.revision,
    key: "",
  });
  const form = toolbarForm(
    submit,
    field("Prefix", {name: "prefix", value: keyLabel(shown.prefix ?? ""), spellcheck: "false", autocomplete: "off"}),
    field("Separator", {name: "separator", value: keyLabel(separatorOf(shown)), size: "2", autocomplete: "off"}),
    field("Contains", {name: "search", type: "search", value: keyLabel(shown.search ?? ""), spellcheck: "false"}),
    element("label", {class: "field inline"}, isInValues, element("span", {}, "also in values")),
    numberField("As of revision", {name: "revision", value: shown.revision ?? "", placeholder: "current"}),
    element("button", {type: "submit"}, "Show"),
    shown.revision
      ? button("Back to the current state", () => reload({revision: ""}))
      : element("a", {class: "button", href: link("watch", {prefix: shown.prefix})}, "Watch these keys"),
    !shown.search && button("Download as JSON", () => downloadPrefix(shown.prefix ?? "", shown.revision || undefined)),
  );
  return Object.assign(form, {role: "search"});
}

/** Without a separator, keys are listed without directories. */
function separatorOf({separator, flat}) {
  return flat ? "" : separator ?? SEPARATOR;
}

function changeButtons({prefix, search}, create, removePrefix) {
  return element(
    "div",
    {class: "toolbar edit-only"},
    button("New key", create),
    prefix && !search && button("Delete this prefix", () => removePrefix(prefix), {class: "danger"}),
  );
}
