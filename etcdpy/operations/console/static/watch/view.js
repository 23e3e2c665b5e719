// The events view: a live list of changes to the keys under a prefix.

import {fromLabel, keyLabel} from "../bytes.js";
import {element, field, numberField, replaceChildren, toolbarForm} from "../dom.js";
import {localNotice} from "../keys/reads.js";
import {navigate} from "../location.js";
import {prefixErrorView} from "../permissions.js";
import {currentSession} from "../session.js";
import {followEvents, startPosition} from "./events.js";
import {EventList} from "./list.js";

/** The last watch of each session, which continues if the user goes back to it. */
const lastWatches = new WeakMap();

/** Show the view. Its parameters are `prefix`, `revision` (the first one) and `search`. */
export function show(container, parameters, signal) {
  const toolbar = element("div", {class: "toolbar"});
  const state = element("div", {role: "status"});
  const list = new EventList(state, signal);
  container.append(toolbar, localNotice("events", signal), list.element);

  let shown = {};
  let leaving = new AbortController();

  // Leaving the view removes the filter field, which then reports its change. That must not lead back here.
  const open = (changes) => signal.aborted || navigate("watch", {...shown, ...changes});
  const filter = filterField(open, list);

  async function follow(prefix, position) {
    leaving.abort();
    leaving = new AbortController();
    const stopped = AbortSignal.any([signal, leaving.signal]);
    replaceChildren(state, "Connecting…");
    try {
      for await (const {events, gap, message} of followEvents(prefix, position, stopped)) {
        if (message) {
          state.textContent = message;
        } else {
          list.add(events ?? [{gap, key: "", value: ""}]);
        }
      }
    } catch (error) {
      if (!stopped.aborted) {
        const retry = () => follow(prefix, position);
        replaceChildren(state, prefixErrorView(error, retry, {view: "watch", parameters: {prefix}, signal: stopped}));
      }
    }
  }

  function start({prefix = "", revision = ""}) {
    const last = lastWatches.get(currentSession());
    const isResumed = window.history.state?.isVisited && last?.prefix === prefix && last.revision === revision;
    const position = isResumed ? last.position : startPosition(revision);
    const events = isResumed ? last.list.all : [];
    lastWatches.set(currentSession(), {prefix, revision, position, list});
    list.clear();
    list.add(events);
    follow(prefix, position);
  }

  function update(next) {
    const isSame = shown.prefix === next.prefix && shown.revision === next.revision && toolbar.hasChildNodes();
    shown = next;
    filter.control.value = keyLabel(next.search ?? "");
    list.setFilter(next.search ?? "");
    if (!isSame) {
      replaceChildren(toolbar, rangeForm(shown, open), filter);
      start(shown);
    }
    // Back and Forward lead to an entry with this state, and a link to one without.
    window.history.replaceState({isVisited: true}, "");
  }

  update(parameters);
  return update;
}

function rangeForm(shown, open) {
  return toolbarForm(
    ({prefix, revision}) => open({prefix: fromLabel(prefix), revision}),
    field("Prefix", {name: "prefix", value: keyLabel(shown.prefix ?? ""), spellcheck: "false", autocomplete: "off"}),
    numberField("From revision", {name: "revision", value: shown.revision ?? "", placeholder: "now"}),
    element("button", {type: "submit"}, "Watch"),
  );
}

function filterField(open, list) {
  return field("Contains", {
    type: "search",
    spellcheck: "false",
    oninput: (event) => list.setFilter(fromLabel(event.target.value)),
    onchange: (event) => open({search: fromLabel(event.target.value)}),
  });
}
