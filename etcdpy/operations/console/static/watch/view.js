// The events view: a live list of changes to the keys under a prefix.

import {fromLabel, keyLabel} from "../bytes.js";
import {element, field, replaceChildren} from "../dom.js";
import {localNotice, readRange} from "../keys/reads.js";
import {navigate} from "../location.js";
import {readableKeys} from "../permissions.js";
import {repeat} from "../repeat.js";
import {errorView} from "../sign_in.js";
import {followEvents, probeRequest} from "./events.js";
import {EventList} from "./list.js";

const PROBE_MS = 5000;

/** Show the view. Its parameters are `prefix`, `revision` (the first one) and `search`. */
export function show(container, parameters, signal) {
  const toolbar = element("div", {class: "toolbar"});
  const state = element("div", {role: "status"});
  const list = new EventList(state, signal);
  container.append(toolbar, localNotice, list.element);

  let shown = {};
  let leaving = new AbortController();

  // Leaving the view removes the filter field, which then reports its change. That must not lead back here.
  const open = (changes) => signal.aborted || navigate("watch", {...shown, ...changes});

  async function follow() {
    leaving.abort();
    leaving = new AbortController();
    const stopped = AbortSignal.any([signal, leaving.signal]);
    list.clear();
    state.textContent = "Connecting…";
    const {prefix = "", revision = ""} = shown;
    // A watch stays silent if the token expires or the member loses its quorum. A read notices both.
    // The watch itself reports all other errors.
    const probing = new AbortController();
    repeat(() => readRange(probeRequest(prefix), stopped).catch(() => {}), PROBE_MS, probing.signal);
    try {
      for await (const {events, message} of followEvents({prefix, revision, signal: stopped})) {
        if (events) {
          list.add(events);
        } else {
          state.textContent = message;
        }
      }
    } catch (error) {
      probing.abort();
      if (!stopped.aborted) {
        const message = errorView(error, follow, prefix ? "all keys with this prefix" : "all keys");
        replaceChildren(state, message, error.isPermissionDenied && readableKeys("watch", stopped));
      }
    }
  }

  function update(next) {
    const isSame = shown.prefix === next.prefix && shown.revision === next.revision && toolbar.hasChildNodes();
    shown = next;
    list.setFilter(next.search ?? "");
    if (!isSame) {
      replaceChildren(toolbar, rangeForm(shown, open), filterField(shown, open, list));
      follow();
    }
  }

  update(parameters);
  return update;
}

function rangeForm(shown, open) {
  return element(
    "form",
    {
      class: "toolbar",
      onsubmit: (event) => {
        event.preventDefault();
        const {prefix, revision} = Object.fromEntries(new FormData(event.target));
        open({prefix: fromLabel(prefix), revision});
      },
    },
    field("Prefix", {name: "prefix", value: keyLabel(shown.prefix ?? ""), spellcheck: "false", autocomplete: "off"}),
    field("From revision", {name: "revision", type: "number", min: "1", value: shown.revision ?? "", placeholder: "now"}),
    element("button", {type: "submit"}, "Watch"),
  );
}

function filterField(shown, open, list) {
  return field("Contains", {
    type: "search",
    value: keyLabel(shown.search ?? ""),
    spellcheck: "false",
    oninput: (event) => list.setFilter(fromLabel(event.target.value)),
    onchange: (event) => open({search: fromLabel(event.target.value)}),
  });
}
