// Fills a part of the page with the result of requests.

import {element, replaceChildren} from "./dom.js";
import {reloadView} from "./location.js";
import {errorView} from "./sign_in.js";

/**
 * Replace the content of `container` with the elements that `read()` resolves to, unless `signal` is aborted by then.
 *
 * The old content is removed at once: its buttons would act on something that the user has left. `heading` stays
 * above the content, and `explain(error)` returns the elements for a failure.
 */
export async function load(container, read, {signal, heading = null, progress = "Loading…", explain = explainError}) {
  replaceChildren(container, heading, element("p", {class: "empty", role: "status"}, progress));
  const content = await read().catch(explain);
  if (!signal.aborted) {
    replaceChildren(container, heading, content);
  }
}

function explainError(error) {
  return errorView(error, reloadView);
}
