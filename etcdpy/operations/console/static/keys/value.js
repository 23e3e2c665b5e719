// Shows a value in one of its formats, with buttons to copy and to download it.

import {toArray} from "../bytes.js";
import {button, element, replaceChildren} from "../dom.js";
import {notify, warn} from "../notices.js";
import {expand} from "./compression.js";
import {FORMATS, bestFormat} from "./formats.js";
import {withPlainLineEnds} from "./line_ends.js";

// A browser takes seconds to render a megabyte, so only the start of a value is shown until the user asks for more.
const SHOWN_FIRST = 50_000;
const SHOWN_MAX = 1_000_000;

/** Return the elements of a value. `name` is the name of the downloaded file, `buttons` are added to the toolbar. */
export async function valueView(bytes, name, buttons) {
  const {content, note} = await expand(bytes);
  const shown = element("div");
  let text = null;
  const select = element(
    "select",
    {"aria-label": "Format", onchange: () => draw()},
    Object.entries(FORMATS).map(([format, {title}]) => {
      return element("option", {value: format}, title);
    }),
  );
  // The hex rows of a large value take seconds, and would only delay the note that a frame cannot be read.
  const isUnreadable = note !== "" && content === bytes;
  select.value = isUnreadable ? "kubernetes" : bestFormat(content);

  function draw(length = SHOWN_FIRST) {
    const {title, convert} = FORMATS[select.value];
    text = convert(content);
    if (text === null) {
      replaceChildren(shown, !isUnreadable && element("p", {class: "empty"}, `The value is not ${title}.`));
      return;
    }
    replaceChildren(
      shown,
      element("pre", {class: "value", tabindex: "0", "aria-label": "Value"}, withPlainLineEnds(text.slice(0, length))),
      text.length > length && (length < SHOWN_MAX
        ? button("Show more of the value", () => draw(SHOWN_MAX))
        : element("p", {class: "hint"}, "Download the value to see the rest.")),
    );
  }

  draw();
  return [
    element(
      "div",
      {class: "toolbar"},
      select,
      button("Copy", () => (text === null ? warn("There is nothing to copy in this format.") : copy(text))),
      button("Download", () => download(bytes, name)),
      buttons,
    ),
    note !== "" && element("p", {class: "hint"}, note),
    shown,
  ];
}

/** Save bytes, or the parts of a large file, as a file. */
export function download(content, name) {
  const parts = typeof content === "string" ? [toArray(content)] : content;
  const url = URL.createObjectURL(new Blob(parts, {type: "application/octet-stream"}));
  element("a", {href: url, download: name}).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers deny clipboard access to remote pages that are served without TLS.
    const area = element("textarea", {class: "hidden", value: text});
    document.body.append(area);
    area.select();
    const isCopied = document.execCommand("copy");
    area.remove();
    if (!isCopied) {
      warn("The browser has refused to copy the value.");
      return;
    }
  }
  notify("Copied.");
}
