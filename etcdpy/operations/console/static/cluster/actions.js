// Maintenance of the cluster. Each action is explained and confirmed first.

import {NO_TIMEOUT, call, change} from "../api.js";
import {confirmChange} from "../dialog.js";
import {element, numberField} from "../dom.js";
import {COMPACTED} from "../errors.js";
import {formatBytes, formatNumber} from "./units.js";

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
  // A member that is no longer the leader refuses, so only the one that the dialog names can hand over.
  const {leaderId} = cluster;
  return confirmChange({
    title: `Make ${name} the leader?`,
    content: element("p", {}, `${cluster.name(leaderId)} hands over to ${name}. Writes may wait for a moment.`),
    submitLabel: "Make leader",
    action: async () => {
      await cluster.changeMember(leaderId, "maintenance/transfer-leadership", {targetID: ID});
      return `${name} is the leader.`;
    },
  });
}

function defragment({ID}, cluster) {
  const name = cluster.name(ID);
  const {dbSize, dbSizeInUse = "0"} = cluster.status(ID);
  return confirmChange({
    title: `Defragment ${name}?`,
    content: element(
      "p",
      {},
      `The database has ${formatBytes(dbSize)}, of which ${formatBytes(dbSizeInUse)} are in use. ${name} writes it ` +
        "to a new file without the unused space. A member that runs etcd instead of etcdpy answers no requests meanwhile.",
    ),
    submitLabel: "Defragment",
    action: async () => {
      await cluster.changeMember(ID, "maintenance/defragment", {}, {timeoutMs: NO_TIMEOUT, needsLeader: false});
      return cluster.callMember(ID, "maintenance/status").then(
        ({response}) => `${name}: ${formatBytes(dbSize)} before, ${formatBytes(response.dbSize)} after.`,
        () => "Defragmented.",
      );
    },
  });
}

/** Ask for a revision and compact the history up to it. */
export async function compact() {
  const {header} = await call("maintenance/status");
  return confirmChange({
    title: "Compact the history?",
    content: [
      element(
        "p",
        {},
        "Keys keep the value that they have at this revision, and later ones. Older versions are gone for good: nobody " +
          "can read, compare, restore or watch them any more.",
      ),
      numberField("Up to revision", {name: "revision", max: header.revision, value: header.revision, required: true}),
    ],
    submitLabel: "Compact",
    action: async ({revision}) => {
      try {
        await change("kv/compaction", {revision, physical: true}, {timeoutMs: NO_TIMEOUT});
      } catch (error) {
        if (!error.message.startsWith(COMPACTED)) {
          throw error;
        }
        return `The history was already compacted up to revision ${formatNumber(revision)}, or further.`;
      }
      return `The history begins at revision ${formatNumber(revision)}.`;
    },
  });
}

/**
 * Disarm an alarm of a member. `advice` is the content of the dialog.
 *
 * An early NOSPACE only returns, but without CORRUPT, clients may read wrong values.
 */
export function disarm({memberId, type}, advice, cluster) {
  return confirmChange({
    title: `Disarm ${type} of ${cluster.name(memberId)}?`,
    content: advice,
    submitLabel: "Disarm",
    typed: type === "CORRUPT" ? type : null,
    action: async () => {
      const {alarms = []} = await change("maintenance/alarm", {action: "DEACTIVATE", memberID: memberId, alarm: type});
      return alarms.length ? "Disarmed." : "The alarm was already disarmed.";
    },
  });
}
