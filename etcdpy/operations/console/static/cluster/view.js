// The cluster view: health, members, and the recent activity of the member that serves this page.

import {callConsole} from "../api.js";
import {button, element, refreshChildren, replaceChildren} from "../dom.js";
import {repeat} from "../repeat.js";
import {MEMBER_ACTIONS, compact} from "./actions.js";
import {activityCharts} from "./charts.js";
import {Cluster} from "./cluster.js";
import {MemberTable} from "./members.js";
import {downloadSnapshot} from "./snapshot.js";
import {summary} from "./summary.js";

const PAUSE_MS = 3000;

/** Show the view until the user leaves it. */
export function show(container, _parameters, signal, fail) {
  const health = element("section", {role: "status", "aria-label": "Health"});
  const activity = element("section", {class: "charts", "aria-label": "Recent activity"});
  let report = null;
  const showReport = () => {
    refreshChildren(health, summary(report, cluster));
    table.refresh(report);
  };
  const cluster = new Cluster(showReport, signal);
  const table = new MemberTable(cluster, MEMBER_ACTIONS, (action, member) => action(member, cluster));
  const maintenance = element(
    "div",
    {class: "toolbar edit-only root-only"},
    button("Compact the history", compact),
    button("Download a snapshot", () => downloadSnapshot(cluster)),
  );
  container.append(health, table.element, maintenance, activity);

  async function refresh() {
    try {
      await cluster.refresh();
      const charts = await activityCharts(signal);
      replaceChildren(activity, element("h2", {}, `Activity of ${cluster.name(cluster.servingId)}`), charts);
      report = await callConsole("findings", {}, signal);
      showReport();
    } catch (error) {
      if (signal.aborted || error.needsSignIn) {
        throw error;
      }
      report = null;
      refreshChildren(
        health,
        element("h1", {class: "health bad"}, "The state of the cluster cannot be read"),
        element("p", {}, `A request to the member that serves this page has failed (${error.message}). What you see below may be out of date.`),
      );
    }
  }

  const refreshing = repeat(refresh, PAUSE_MS, signal);
  refreshing.ended.catch(fail);
  return refreshing.now;
}
