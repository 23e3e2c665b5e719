// Modal dialogs. The browser keeps the focus inside and closes them with Escape.

import {button, element, field} from "./dom.js";

/**
 * Show a dialog with a form and return its result.
 *
 * `submit` receives the form's fields by name. The dialog closes when it returns. If it throws, the dialog shows the
 * message and stays open. Returns undefined if the user cancels.
 */
export function openDialog({title, content, submitLabel, submit, cancelLabel = "Cancel", isDangerous = false, isWide = false}) {
  return new Promise((resolve) => {
    let result;
    const message = element("p", {class: "error", role: "alert", hidden: true});
    const confirm = element("button", {type: "submit", class: isDangerous ? "danger" : "primary"}, submitLabel);
    const form = element(
      "form",
      {method: "dialog"},
      element("h2", {}, title),
      content,
      message,
      element("div", {class: "buttons"}, button(cancelLabel, () => dialog.close()), confirm),
    );
    const dialog = element("dialog", {"aria-label": title, class: isWide && "wide"}, form);
    form.addEventListener("submit", async (event) => {
      event.preventDefault();
      confirm.disabled = true;
      try {
        result = await submit(Object.fromEntries(new FormData(form)));
        dialog.close();
      } catch (error) {
        message.textContent = error.message;
        message.hidden = false;
      } finally {
        confirm.disabled = false;
      }
    });
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(result);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/**
 * Ask for a confirmation, then run an action. Returns whether it was run.
 *
 * `typed` is text that the user must type in order to confirm.
 */
export async function confirmAction({title, message, label, action, typed = null}) {
  const done = await openDialog({
    title,
    content: [
      element("p", {}, message),
      typed !== null &&
        field(`Type ${typed} to confirm`, {name: "typed", autocomplete: "off", spellcheck: "false", required: true}),
    ],
    submitLabel: label,
    isDangerous: true,
    submit: async (fields) => {
      if (typed !== null && fields.typed !== typed) {
        throw new Error("The text differs.");
      }
      await action();
      return true;
    },
  });
  return done === true;
}
