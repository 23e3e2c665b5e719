// Shows whether the cluster is healthy, and the findings of `etcdpyctl doctor`. The member runs the checks.

import {adviceText, button, commandText, element} from "../dom.js";
import {disarm} from "./actions.js";

const CLASSES = {healthy: "good", warning: "degraded", failing: "bad"};

/** Return the elements of a report. */
export function summary(report, cluster) {
  if (report === null) {
    return element("h1", {}, "Checking the members…");
  }
  return [
    element("h1", {class: `health ${CLASSES[report.status]}`}, report.title),
    element("p", {}, adviceText(report.summary)),
    // The age of the backup changes with each refresh, so screen readers should not announce it.
    report.notes.map((note) => element("p", {"aria-live": "off"}, adviceText(note))),
    report.findings.map((finding) => notice(finding, cluster)),
    report.unchecked.map(({check, member, reason}) =>
      element("p", {class: "unchecked"}, adviceText(`Not checked: ${check}${member && ` of ${member}`}, because ${reason}.`)),
    ),
  ];
}

function notice({level, code, members, text, advice, command, page}, cluster) {
  const alarm = cluster.alarms.find(
    ({type, memberId}) => code === `alarm-${type.toLowerCase()}` && members.includes(BigInt(memberId).toString(16)),
  );
  const explanation = () => [
    element("p", {}, element("strong", {}, `${code}: `), adviceText(text)),
    element("p", {}, adviceText(advice), command && [" ", element("code", {}, commandText(command))]),
    element("p", {}, `See ${page} in etcdpy's repository.`),
  ];
  return element(
    "div",
    {class: `notice ${level}`, role: level === "failing" && "alert"},
    element("div", {}, explanation()),
    alarm &&
      button("Disarm", () => disarm(alarm, explanation(), cluster), {
        class: "edit-only root-only",
        "aria-label": `Disarm ${alarm.type} of ${cluster.name(alarm.memberId)}`,
      }),
  );
}
