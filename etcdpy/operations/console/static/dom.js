// Creates HTML elements. Content is always inserted as text: nothing in the console parses HTML.

/** The numbers in requests have 64 bits. */
export const NUMBER_MAX = 2n ** 63n - 1n;

/**
 * Create an element.
 *
 * Properties that start with `on` are event listeners. `true` sets an attribute without value; `false`, null and
 * undefined omit it. Children are nodes or text; null, undefined and false are omitted.
 */
export function element(tag, properties = {}, ...children) {
  const created = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (name.startsWith("on")) {
      created.addEventListener(name.slice(2), value);
    } else if (name === "value") {
      created.value = value;
    } else if (value !== false && value !== null && value !== undefined) {
      created.setAttribute(name, value === true ? "" : value);
    }
  }
  append(created, children);
  return created;
}

/** Replace all children of an element. */
export function replaceChildren(parent, ...children) {
  const hadFocus = parent.contains(document.activeElement);
  parent.replaceChildren();
  append(parent, children);
  // If the focused element is removed, the focus would go to the top of the page.
  if (hadFocus && document.activeElement === document.body) {
    focusOn(parent);
  }
}

/** Give the focus to any element, without scrolling. */
export function focusOn(target) {
  if (target.tabIndex < 0) {
    target.tabIndex = -1;
  }
  target.focus({preventScroll: true});
}

/** Replace all children of an element if they differ, so that focus and selection survive most refreshes. */
export function refreshChildren(parent, ...children) {
  const next = parent.cloneNode(false);
  append(next, children);
  if (!next.isEqualNode(parent)) {
    replaceChildren(parent, [...next.childNodes]);
  }
}

function append(parent, children) {
  for (const child of children.flat(Infinity)) {
    if (child !== null && child !== undefined && child !== false) {
      parent.append(child);
    }
  }
}

/** Create a button. A click does nothing while the action of an earlier one is pending. */
export function button(label, action, properties = {}) {
  return element("button", {type: "button", onclick: oneAtATime(action), ...properties}, label);
}

/** Return a function that runs `action`, unless the promise of its last run is pending. */
export function oneAtATime(action) {
  let isRunning = false;
  return async (...parameters) => {
    if (!isRunning) {
      isRunning = true;
      try {
        await action(...parameters);
      } finally {
        isRunning = false;
      }
    }
  };
}

/** Create a label with its form control. */
export function labelled(label, control) {
  return element("label", {class: "field"}, element("span", {}, label), control);
}

/** Create a text field with its label. */
export function field(label, properties = {}) {
  return labelled(label, element("input", properties));
}

/** Create a field for a positive whole number, with its label. */
export function numberField(label, properties = {}) {
  return field(label, {type: "number", min: "1", max: NUMBER_MAX, ...properties});
}

/** Return the fields of a valid form by name. Browsers accept numbers such as `1e2`, which become digits here. */
export function readForm(form) {
  const fields = Object.fromEntries(new FormData(form));
  for (const {name, value, valueAsNumber} of form.querySelectorAll("input[type=number]")) {
    fields[name] = /^\d*$/.test(value) ? value : String(BigInt(Math.round(valueAsNumber)));
  }
  return fields;
}

/** Create a row of controls. `submit` receives the fields by name. */
export function toolbarForm(submit, ...controls) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit(readForm(event.target));
  };
  return element("form", {class: "toolbar", onsubmit}, controls);
}

/** Return the nodes for advice that was written for a terminal, where code is in backticks. */
export function adviceText(text) {
  const parts = text.split(/(?<![^\s(])`([^`]+)`/).map(commandText);
  return parts.map((part, index) => (index % 2 ? element("code", {}, part) : part));
}

/** Return the nodes for text with flags. Browsers would break a line after any hyphen of a flag. */
export function commandText(text) {
  return text.split(/(?<![^\s(])(--\S+)/).map((part, index) => (index % 2 ? element("span", {class: "flag"}, part) : part));
}

/** Create a table. Each row is a list of cells: nodes or text. Columns with buttons have an empty heading. */
export function table(caption, headings, rows) {
  const heading = (text) => element(text ? "th" : "td", text ? {scope: "col"} : {}, text);
  return element(
    "div",
    {class: "table", tabindex: "0", role: "region", "aria-label": caption},
    element(
      "table",
      {},
      element("caption", {class: "hidden"}, caption),
      element("thead", {}, element("tr", {}, headings.map(heading))),
      element("tbody", {}, rows.map((row) => element("tr", {}, row.map((cell) => element("td", {}, cell))))),
    ),
  );
}

/** Return a number with its noun: `1 key`, `2,000 keys`. */
export function counted(number, noun) {
  return `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
}

/** Return whether edit mode is on. */
export function isEditing() {
  return document.body.classList.contains("editing");
}
