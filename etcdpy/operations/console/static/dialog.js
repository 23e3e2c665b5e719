// Modal dialogs. The browser keeps the focus inside and closes them with Escape.
//
// Every change goes through `confirmChange`, which ends it in a message: done, refused, or unknown.

import {fromLabel} from "./bytes.js";
import {button, element, field, readForm} from "./dom.js";
import {CallError, UnknownResult, isAborted, sentences} from "./errors.js";
import {reloadView} from "./location.js";
import {notify, warn} from "./notices.js";
import {currentSession, sessionEvents, whenResumed} from "./session.js";

// A dialog that replaces another appears under the pointer, so its buttons wait for the end of a double click.
const DOUBLE_CLICK_MS = 500;
const EARLIER_ATTEMPT = "An earlier attempt may have been applied.";

let lastClosedAt = -Infinity;

/**
 * Show a dialog with a form and return its result, or undefined if the user cancels.
 *
 * `submit` receives the form's fields by name. The dialog closes when it returns. If it throws, the dialog shows the
 * message and stays open. `kind` is the class of the submit button: `primary`, `danger`, or `danger apart`, which is
 * not where other dialogs have theirs. Throws an AbortError if the session ends.
 */
export async function openDialog(options) {
  const {signal} = currentSession();
  await whenResumed();
  signal.throwIfAborted();
  const dialog = new Dialog(options);
  const listening = {signal: dialog.signal};
  signal.addEventListener("abort", () => dialog.close(), listening);
  sessionEvents.addEventListener("suspend", () => dialog.hide(), listening);
  sessionEvents.addEventListener("resume", () => dialog.show(), listening);
  const result = await dialog.closed;
  signal.throwIfAborted();
  return result;
}

/** Like `openDialog`, for the one dialog that belongs to no session. */
export function openPrompt(options) {
  return new Dialog(options).closed;
}

/**
 * Ask for a confirmation, then run `action(fields)`, which returns the message for its success.
 *
 * `typed` is a name that the user must type. `shown` is the state that the dialog describes, if the change itself
 * cannot compare it: nothing is changed unless `reread()` still returns the same. Other options are `openDialog`'s.
 *
 * Returns null if the user has cancelled without an attempt. Otherwise it returns `{isDone, isUnknown}` when the last
 * attempt has ended, even if the user has closed the dialog before. It then also reloads the current view, which
 * after the browser's Back button is not the one that has opened the dialog.
 */
export async function confirmChange({content, action, typed = null, shown = null, reread = null, ...options}) {
  const {signal} = currentSession();
  let outcome = null;
  let running = null;
  let isClosed = false;

  async function attempt(fields) {
    outcome ??= {isDone: false, isUnknown: false};
    try {
      if (reread && JSON.stringify(await reread()) !== JSON.stringify(shown)) {
        throw new Error("This has changed meanwhile. Nothing was changed. Cancel to see the current state.");
      }
      if (isClosed) {
        throw new Error("Cancelled. Nothing was changed.");
      }
      const message = await action(fields, outcome);
      outcome.isDone = true;
      if (message) {
        notify(message);
      }
    } catch (error) {
      if (isAborted(error)) {
        throw error;
      }
      // Either the change was refused, or a read before it has failed.
      if (error instanceof CallError) {
        error.message = sentences(error.message, "Nothing was changed.");
      }
      if (outcome.isUnknown && !(error instanceof UnknownResult)) {
        error.message = sentences(error.message, EARLIER_ATTEMPT);
      }
      outcome.isUnknown ||= error instanceof UnknownResult;
      if (isClosed || signal.aborted) {
        // The title may name a key, which the next session must not see.
        warn(signal.aborted ? error.message : `${options.title} ${error.message}`);
      }
      throw error;
    } finally {
      running = null;
    }
  }

  await openDialog({
    kind: "danger",
    ...options,
    content: [
      content,
      typed !== null && field(`Type ${typed} to confirm`, {name: "typed", autocomplete: "off", spellcheck: "false", required: true}),
    ],
    submit: (fields) => {
      if (typed !== null && fromLabel(fields.typed) !== fromLabel(typed)) {
        throw new Error("The text differs.");
      }
      running = attempt(fields);
      return running;
    },
  });
  isClosed = true;
  if (running) {
    const waiting = warn(`${options.title} There is no response yet. The change may still be applied.`);
    await running.catch(() => {});
    waiting.remove();
    signal.throwIfAborted();
  } else if (outcome?.isUnknown && !outcome.isDone) {
    warn(`${options.title} ${new UnknownResult("No response has come").message}`);
  }
  if (outcome) {
    reloadView();
  }
  return outcome;
}

/** A dialog, which opens at once. `closed` resolves to its result, and `signal` is aborted then. */
class Dialog {
  #closing = new AbortController();
  #result;
  #focused = null;
  signal = this.#closing.signal;
  closed = new Promise((resolve) => this.signal.addEventListener("abort", () => resolve(this.#result)));

  constructor({title, content, submitLabel, submit, cancelLabel = "Cancel", kind = "primary", isWide = false}) {
    this.message = element("p", {class: "error", role: "alert", hidden: true});
    this.cancel = button(cancelLabel, () => this.close());
    this.confirm = element("button", {type: "submit", class: kind}, submitLabel);
    // The second click of a double click was aimed at whatever was here before.
    const ignoreSecondClick = (event) => {
      if (event.detail > 1) {
        event.preventDefault();
        event.stopPropagation();
      }
    };
    const buttons = element("div", {class: "buttons"}, this.cancel, this.confirm);
    buttons.addEventListener("click", ignoreSecondClick, {capture: true});
    const onsubmit = (event) => {
      event.preventDefault();
      this.#submit(submit);
    };
    this.form = element("form", {method: "dialog", onsubmit}, element("h2", {}, title), content, this.message, buttons);
    // `hide` also causes this event, which arrives later.
    const onclose = () => this.element.isConnected && !this.element.open && this.close();
    this.element = element("dialog", {"aria-label": title, class: isWide && "wide", onclose}, this.form);
    if (performance.now() - lastClosedAt < DOUBLE_CLICK_MS) {
      this.cancel.disabled = this.confirm.disabled = true;
      setTimeout(() => (this.cancel.disabled = this.confirm.disabled = false), DOUBLE_CLICK_MS);
    }
    this.show();
  }

  /** Take the dialog off the page, but keep what was typed. If it stayed open, one Escape could close it with the prompt. */
  hide() {
    this.#focused = this.form.querySelector("input:focus, textarea:focus");
    this.element.close();
    this.element.remove();
  }

  show() {
    document.body.append(this.element);
    this.element.showModal();
    this.#focused?.focus();
  }

  close() {
    if (!this.signal.aborted) {
      this.element.close();
      this.element.remove();
      // The button that has opened the dialog may be gone.
      if (document.activeElement === document.body) {
        document.getElementById("view")?.focus({preventScroll: true});
      }
      lastClosedAt = performance.now();
      this.#closing.abort();
    }
  }

  async #submit(submit) {
    this.confirm.disabled = true;
    this.message.hidden = true;
    try {
      this.#result = await submit(readForm(this.form));
      this.close();
    } catch (error) {
      this.message.textContent = error.message;
      this.message.hidden = isAborted(error);
    } finally {
      this.confirm.disabled = false;
    }
  }
}
