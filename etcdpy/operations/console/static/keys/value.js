// Shows a value in one of its formats, with buttons to copy and to download it.

import {HIDDEN_IN_TEXT, toArray, toText} from "../bytes.js";
import {button, element, replaceChildren} from "../dom.js";
import {notify, warn} from "../notices.js";
import {expand} from "./compression.js";
import {FORMATS, bestFormat, visibleText} from "./formats.js";

// A browser takes seconds to render a megabyte, so only the start of a value is shown until the user asks for more.
const SHOWN_FIRST = 50_000;
const SHOWN_MAX = 1_000_000;
// Nobody can see where a line ends after a space, or that a value ends with a line feed.
const HIDDEN_IN_VALUE = new RegExp(`${HIDDEN_IN_TEXT.source}|[ \\t](?=\\n|$)|\\n$`, "u");

/** Return the elements of a value. `name` is the name of the downloaded file, `buttons` are added to the toolbar. */
export async function valueView(bytes, name, buttons) {
  const {content, note} = await expand(bytes);
  const shown = element("div");
  const stored = toText(content);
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
    const text = convert(content);
    if (text === null) {
      replaceChildren(shown, !isUnreadable && element("p", {class: "empty"}, `The value is not ${title}.`));
      return;
    }
    const isHex = select.value === "hex";
    const parts = isHex ? [text.slice(0, length)] : visibleText(text.slice(0, length), HIDDEN_IN_VALUE);
    replaceChildren(
      shown,
      element("pre", {class: "value", tabindex: "0", "aria-label": "Value"}, parts),
      parts.length > 1 && element("p", {class: "hint"}, "Highlighted escapes stand for invisible bytes."),
      !isHex && text !== stored && element("p", {class: "hint"}, "This is reformatted. Text and Hex show every byte."),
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
      button("Copy", () => copy(stored)),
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

/** Copy the text of a value. Clipboards hold only valid Unicode, and some end at the first NUL. */
async function copy(text) {
  if (text === null || text.includes("\0")) {
    warn("Nothing was copied: the clipboard cannot hold these bytes. Download the value instead.");
    return;
  }
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers deny clipboard access to remote pages that are served without TLS.
    const oncopy = (event) => {
      // The field has changed the line endings.
      event.clipboardData.setData("text/plain", text);
      event.preventDefault();
    };
    const area = element("textarea", {class: "hidden", value: text, oncopy});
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
