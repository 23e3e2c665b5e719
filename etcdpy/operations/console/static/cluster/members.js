// The table of the members. On narrow screens each row is a card.

import {button, element, refreshChildren} from "../dom.js";
import {isTemporary} from "../errors.js";
import {otherErrors} from "./cluster.js";
import {formatBytes, formatNumber} from "./units.js";

const UNKNOWN = "–";
const LAG = "Lag";

/** The columns: each has a heading, and a function that builds a cell from a member, its report and the cluster. */
const COLUMNS = [
  ["Member", nameCell],
  ["State", stateCell],
  ["Version", (_, {status}) => status?.version ?? UNKNOWN],
  ["Database", databaseCell],
  ["Raft", raftCell],
  [LAG, (_, {lagSeconds}) => (lagSeconds === undefined ? UNKNOWN : `${formatNumber(lagSeconds)} s`)],
  ["Round trip", roundTripCell],
  ["Alarms and errors", problemsCell],
];

export class MemberTable {
  /** `actions` come from actions.js. `run(action, member)` is called when the user selects an action. */
  constructor(cluster, actions, run) {
    this.cluster = cluster;
    this.actions = actions;
    this.run = run;
    this.rows = new Map();
    this.body = element("tbody", {role: "rowgroup"});
    const headings = COLUMNS.map(([heading]) => element("th", {role: "columnheader", scope: "col"}, heading));
    this.lagHeading = headings.find(({textContent}) => textContent === LAG);
    this.lagHeading.hidden = true;
    const actionHeading = element("th", {role: "columnheader", scope: "col", class: "edit-only root-only"}, "Actions");
    // The ARIA roles are explicit, because browsers drop the implicit ones when the rows are shown as cards.
    this.element = element(
      "div",
      {class: "table members", tabindex: "0", role: "region", "aria-label": "Members"},
      element(
        "table",
        {role: "table", "aria-label": "Members"},
        element("thead", {role: "rowgroup"}, element("tr", {role: "row"}, headings, actionHeading)),
        this.body,
      ),
    );
  }

  /** Show the current state of the cluster. `findings` is doctor's report, which has the lag of each replica. */
  refresh(findings) {
    const {members, reports} = this.cluster;
    const replicas = findings?.members?.filter(({lag_seconds: seconds}) => Number.isInteger(seconds)) ?? [];
    const lags = new Map(replicas.map(({id, lag_seconds: seconds}) => [BigInt(`0x${id}`).toString(), seconds]));
    this.lagHeading.hidden = !lags.size;
    for (const member of members) {
      if (!this.rows.has(member.ID)) {
        this.rows.set(member.ID, this.#createRow());
      }
      const cells = this.rows.get(member.ID).children;
      const report = {...reports.get(member.ID), lagSeconds: lags.get(member.ID)};
      cells[this.lagHeading.cellIndex].hidden = !lags.size;
      COLUMNS.forEach(([, content], index) => refreshChildren(cells[index], content(member, report, this.cluster)));
      const offered = this.actions.filter(({isOffered}) => isOffered(member, this.cluster));
      const name = this.cluster.name(member.ID);
      refreshChildren(
        cells[COLUMNS.length],
        offered.map(({label, run}) => button(label, () => this.run(run, member), {"aria-label": `${label}: ${name}`})),
      );
    }
    const rows = members.map(({ID}) => this.rows.get(ID));
    if (rows.length !== this.body.children.length || rows.some((row, index) => row !== this.body.children[index])) {
      this.body.replaceChildren(...rows);
    }
  }

  #createRow() {
    return element(
      "tr",
      {role: "row"},
      COLUMNS.map(([heading], index) => {
        return index === 0
          ? element("th", {role: "rowheader", scope: "row"})
          : element("td", {role: "cell", "data-heading": heading});
      }),
      element("td", {role: "cell", "data-heading": "Actions", class: "edit-only root-only row-actions"}),
    );
  }
}

function nameCell({ID, clientURLs = []}, _, cluster) {
  return [
    element("div", {}, cluster.name(ID)),
    clientURLs.map((url) => element("div", {class: "hint"}, url)),
    ID === cluster.servingId && element("div", {class: "hint"}, "serves this page"),
  ];
}

function stateCell({ID, name, isLearner}, {status, error}) {
  if (error && !name) {
    return element("span", {class: "state bad"}, "Not started");
  }
  if (error) {
    return element("span", {class: "state bad"}, isTemporary(error) ? "Unreachable" : "Unknown");
  }
  if (!status) {
    return element("span", {class: "hint"}, "Checking…");
  }
  if (!status.leader) {
    return element("span", {class: "state bad"}, "No leader");
  }
  const role = status.leader === ID ? "Leader" : isLearner ? "Learner" : "Follower";
  return element("span", {class: "state"}, role);
}

function databaseCell(_, {status}) {
  if (!status) {
    return UNKNOWN;
  }
  // Members before etcd 3.6 do not report their quota.
  const {dbSize, dbSizeInUse = "0", dbSizeQuota} = status;
  const used = formatBytes(dbSize);
  return [
    element("div", {}, dbSizeQuota ? `${used} of ${formatBytes(dbSizeQuota)}` : used),
    dbSizeQuota && element("meter", {max: dbSizeQuota, high: 0.8 * dbSizeQuota, optimum: "0", value: dbSize, "aria-label": "Part of the quota"}),
    element("div", {class: "hint"}, `${formatBytes(dbSizeInUse)} in use`),
  ];
}

function raftCell({ID}, {status}, cluster) {
  return status
    ? [element("div", {}, `Term ${status.raftTerm}, index ${formatNumber(status.raftIndex)}`), lag(ID, status, cluster)]
    : UNKNOWN;
}

function lag(id, status, {leaderId, reports}) {
  const leader = reports.get(leaderId)?.status;
  if (!leader || id === leaderId) {
    return null;
  }
  // The difference can be negative if the leader's status was read before the member's.
  const entries = Math.max(0, leader.raftIndex - (status.raftAppliedIndex ?? 0));
  return element("div", {class: "hint"}, `${formatNumber(entries)} ${entries === 1 ? "entry" : "entries"} behind the leader`);
}

function roundTripCell({ID}, {status, durationMs}, cluster) {
  return status && durationMs !== null
    ? [
        element("div", {}, `${formatNumber(durationMs)} ms`),
        element("div", {class: "hint"}, ID === cluster.servingId ? "from this browser" : `from ${cluster.name(cluster.servingId)}`),
      ]
    : UNKNOWN;
}

function problemsCell({ID}, {status, error}, {alarms}) {
  if (!status) {
    return error ? element("div", {class: "error"}, error.message) : UNKNOWN;
  }
  const own = alarms.filter(({memberId}) => memberId === ID).map(({type}) => `Alarm ${type}`);
  const problems = [...own, ...otherErrors(status)];
  return problems.length ? problems.map((text) => element("div", {class: "error"}, text)) : "None";
}
