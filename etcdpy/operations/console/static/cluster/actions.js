// Maintenance of the cluster. Each action is explained and confirmed first.

import {call} from "../api.js";
import {confirmAction, openDialog} from "../dialog.js";
import {element, field, notify} from "../dom.js";
import {formatBytes, formatNumber} from "./units.js";

const ALARM_ADVICE = {
  NOSPACE:
    "First make room, otherwise the alarm returns: compact the history, then defragment each member. " +
    "Or restart the members with a larger --quota-backend-bytes.",
  CORRUPT:
    "First find out which member has wrong data, remove it from the cluster, and add it again with an empty data " +
    "directory. Otherwise clients may read wrong values.",
};

/** Buttons in the row of a member. `run` resolves when the action is done or cancelled. */
export const MEMBER_ACTIONS = [
  {
    label: "Make leader",
    isOffered: ({ID, isLearner}, cluster) => !isLearner && cluster.status(ID) && ![null, ID].includes(cluster.leaderId),
    run: moveLeader,
  },
  {label: "Defragment", isOffered: ({ID}, cluster) => cluster.status(ID), run: defragment},
];

function moveLeader({ID}, cluster) {
  const name = cluster.name(ID);
  return confirmAction({
    title: `Make ${name} the leader?`,
    message: `${cluster.name(cluster.leaderId)} hands over to ${name}. Writes may wait for a moment.`,
    label: "Make leader",
    action: async () => {
      await cluster.callMember(cluster.leaderId, "maintenance/transfer-leadership", {targetID: ID});
      notify(`${name} is the leader.`);
    },
  });
}

function defragment({ID}, cluster) {
  const name = cluster.name(ID);
  const {dbSize, dbSizeInUse = "0"} = cluster.status(ID);
  return confirmAction({
    title: `Defragment ${name}?`,
    message:
      `The database has ${formatBytes(dbSize)}, of which ${formatBytes(dbSizeInUse)} are in use. ${name} writes it ` +
      "to a new file without the unused space. A member that runs etcd instead of etcdpy answers no requests meanwhile.",
    label: "Defragment",
    action: async () => {
      await cluster.callMember(ID, "maintenance/defragment");
      const {response} = await cluster.callMember(ID, "maintenance/status");
      notify(`${name}: ${formatBytes(dbSize)} before, ${formatBytes(response.dbSize)} after.`);
    },
  });
}

/** Ask for a revision and compact the history up to it. */
export async function compact() {
  const {header} = await call("maintenance/status");
  return openDialog({
    title: "Compact the history?",
    content: [
      element(
        "p",
        {},
        "Keys keep the value that they have at this revision, and later ones. Older versions are gone for good: nobody " +
          "can read, compare, restore or watch them any more.",
      ),
      field("Up to revision", {name: "revision", type: "number", min: "1", max: header.revision, value: header.revision, required: true}),
    ],
    submitLabel: "Compact",
    isDangerous: true,
    submit: async ({revision}) => {
      await call("kv/compaction", {revision, physical: true});
      notify(`The history begins at revision ${formatNumber(revision)}.`);
    },
  });
}

/** Disarm an alarm of a member. */
export function disarm({memberId, type}, cluster) {
  return confirmAction({
    title: `Disarm ${type} of ${cluster.name(memberId)}?`,
    message: ALARM_ADVICE[type] ?? "First remove the cause of the alarm.",
    label: "Disarm",
    action: async () => {
      await call("maintenance/alarm", {action: "DEACTIVATE", memberID: memberId, alarm: type});
      notify("Disarmed.");
    },
  });
}
