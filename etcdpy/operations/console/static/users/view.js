// The users view: the authentication status, users with their roles, and roles with their permissions.

import {toText} from "../bytes.js";
import {element, replaceChildren} from "../dom.js";
import {isAborted} from "../errors.js";
import {link} from "../location.js";
import {errorView} from "../sign_in.js";
import {overview} from "./overview.js";
import {rolePage} from "./role.js";
import {userPage} from "./user.js";

/** Show the view. The `user` or `role` parameter selects a single user or role. */
export async function show(container, parameters, signal) {
  let leavingPage = new AbortController();

  async function update({user, role}) {
    leavingPage.abort();
    leavingPage = new AbortController();
    const options = {signal: AbortSignal.any([signal, leavingPage.signal]), reload: () => update({user, role})};
    try {
      replaceChildren(container, await content({user, role}, options));
    } catch (error) {
      if (isAborted(error)) {
        return;
      }
      replaceChildren(container, errorView(error, options.reload));
    }
    // The button that had the focus is gone.
    if (document.activeElement === document.body) {
      container.focus({preventScroll: true});
    }
  }

  await update(parameters);
  return update;
}

async function content({user, role}, options) {
  if (!user && !role) {
    return overview(options);
  }
  const back = element("div", {}, element("a", {href: link("users")}, "All users and roles"));
  return [back, await (user ? userPage(toText(user), options) : rolePage(toText(role), options))];
}
