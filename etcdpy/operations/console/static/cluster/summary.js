// Shows whether the cluster is healthy, and the findings of `etcdpyctl doctor`. The member runs the checks.

import {button, element} from "../dom.js";

const CLASSES = {healthy: "good", warning: "degraded", failing: "bad"};

/** Return the elements of a report. `disarm(alarm)` is called when the user wants to disarm an alarm. */
export function summary(report, cluster, disarm) {
  if (report === null) {
    return element("h1", {}, "Checking the members…");
  }
  return [
    element("h1", {class: `health ${CLASSES[report.status]}`}, report.title),
    element("p", {}, report.summary),
    // The age of the backup changes with each refresh, so screen readers should not announce it.
    report.notes.map((note) => element("p", {"aria-live": "off"}, note)),
    report.findings.map((finding) => notice(finding, cluster, disarm)),
    report.unchecked.map(({check, member, reason}) =>
      element("p", {class: "unchecked"}, `Not checked: ${check}${member && ` of ${member}`}, because ${reason}.`),
    ),
  ];
}

function notice({level, code, members, text, remedy, command, page}, cluster, disarm) {
  const alarm = cluster.alarms.find(
    ({type, memberId}) => code === `alarm-${type.toLowerCase()}` && members.includes(BigInt(memberId).toString(16)),
  );
  return element(
    "div",
    {class: `notice ${level}`, role: level === "failing" && "alert"},
    element(
      "div",
      {},
      element("p", {}, element("strong", {}, `${code}: `), text),
      element("p", {}, command ? remedy.slice(0, remedy.indexOf(": etcdpyctl ") + 1) : remedy, command && [" ", element("code", {}, command)]),
      element("p", {}, `See ${page} in etcdpy's repository.`),
    ),
    alarm &&
      button("Disarm", () => disarm(alarm), {
        class: "edit-only root-only",
        "aria-label": `Disarm ${alarm.type} of ${cluster.name(alarm.memberId)}`,
      }),
  );
}
