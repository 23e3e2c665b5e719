// The address of a view: `#/keys?prefix=/a/&revision=7`. Parameters are byte strings, because they contain keys.

import {fromUrl, toUrl} from "./bytes.js";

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

/** Go to a view. Navigating to the current address shows the view again. */
export function navigate(view, parameters = {}) {
  const address = link(view, parameters);
  if (address === window.location.hash) {
    window.dispatchEvent(new HashChangeEvent("hashchange"));
  } else {
    window.location.hash = address;
  }
}
