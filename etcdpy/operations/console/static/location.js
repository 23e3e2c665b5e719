// The address of a view: `#/keys?prefix=/a/&revision=7`. Parameters are byte strings, because they contain keys.

import {fromUrl, toUrl} from "./bytes.js";
import {NUMBER_MAX} from "./dom.js";

const NUMBER_PARAMETERS = ["revision", "compare", "depth"];

/** Return the address of a view. Empty parameters are omitted. */
export function link(view, parameters = {}) {
  const fields = Object.entries(parameters)
    .filter(([, value]) => value !== "" && value !== null && value !== undefined)
    .map(([name, value]) => `${name}=${toUrl(String(value))}`);
  return `#/${view}${fields.length ? `?${fields.join("&")}` : ""}`;
}

/** Return the name and the parameters of the view in the address bar. */
export function parseLocation(defaultView) {
  const [path, query = ""] = window.location.hash.replace(/^#\/?/, "").split("?", 2);
  const fields = query.split("&").filter(Boolean);
  const pairs = fields.map((one) => {
    const end = one.indexOf("=");
    return [one.slice(0, end), fromUrl(one.slice(end + 1))];
  });
  return {name: path || defaultView, parameters: Object.fromEntries(pairs)};
}

/** Throw if an address that was typed has something else in place of a number. */
export function checkNumbers(parameters) {
  for (const name of NUMBER_PARAMETERS) {
    const text = parameters[name] ?? "";
    if (!/^\d*$/.test(text) || BigInt(text) > NUMBER_MAX) {
      throw new Error(`In the address, ${name} must be a whole number from 0 to ${NUMBER_MAX}.`);
    }
  }
}

/** Go to a view. Navigating to the current address shows the view again. */
export function navigate(view, parameters = {}) {
  const address = link(view, parameters);
  if (address === window.location.hash) {
    reloadView();
  } else {
    window.location.hash = address;
  }
}

/** Let the current view read again what its address names. */
export function reloadView() {
  window.dispatchEvent(new HashChangeEvent("hashchange"));
}
