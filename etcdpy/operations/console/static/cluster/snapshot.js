// Downloads a snapshot of the database. It is the same file that `etcdctl snapshot save` writes.

import {call, stream} from "../api.js";
import {fromBase64} from "../bytes.js";
import {openDialog} from "../dialog.js";
import {element} from "../dom.js";
import {isTemporary} from "../errors.js";
import {download} from "../keys/value.js";
import {notify} from "../notices.js";
import {startWaiting} from "../waiting.js";
import {formatBytes} from "./units.js";

const PART_BYTES = 8 * 1024 * 1024;
const HASH_BYTES = 32;
const FAILED_PRECONDITION = 9;

/** Show an explanation, then download a snapshot from the member that serves this page. */
export async function downloadSnapshot(cluster) {
  const name = cluster.name(cluster.servingId);
  const progress = element("progress", {hidden: true, "aria-label": "Progress", max: "1"});
  const text = element("p", {role: "status"});
  const stopping = new AbortController();

  function report(received, total) {
    progress.hidden = false;
    progress.value = received / total;
    text.textContent = `${formatBytes(received)} of ${formatBytes(total)}`;
  }

  await openDialog({
    title: `Download a snapshot of ${name}?`,
    content: [
      element(
        "p",
        {},
        "The file has all keys and their history, users and password hashes. " +
          "It is like that of etcdctl snapshot save: restore it with etcdutl snapshot restore.",
      ),
      progress,
      text,
    ],
    submitLabel: "Download",
    submit: async () => {
      text.textContent = "The member prepares the snapshot…";
      try {
        await save(`${name}-${new Date().toISOString().slice(0, 10)}.db`, report, stopping.signal);
      } catch (error) {
        progress.hidden = true;
        text.textContent = "";
        throw error;
      }
      notify("The snapshot is complete.");
    },
  });
  stopping.abort();
}

async function save(fileName, report, signal) {
  const file = window.showSaveFilePicker ? await openChosenFile(fileName) : collectForDownload(fileName);
  let stopWaiting = () => {};
  try {
    await checkIsCurrent(signal);
    for await (const {part, received, total} of readParts(signal)) {
      await file.write(part);
      report(received, total);
      stopWaiting();
      stopWaiting = startWaiting();
    }
  } catch (error) {
    await file.abort();
    throw error;
  } finally {
    stopWaiting();
  }
  await file.close();
}

/** A member that is cut off would give a stale file, so make a linearizable read. A learner refuses that. */
async function checkIsCurrent(signal) {
  try {
    await call("cluster/member/list", {linearizable: true}, signal);
  } catch (error) {
    if (!isTemporary(error) && error.code !== FAILED_PRECONDITION) {
      throw error;
    }
    throw new Error(
      "No quorum has confirmed that this member has all writes. Open the console of a voting member that has a " +
        "quorum, or save what this one has with etcdpyctl snapshot save --consistency=s.",
    );
  }
}

/** Yield the file in parts. They are Blobs, because the browser can move Blobs to disk, unlike arrays. */
async function* readParts(signal) {
  let arrays = [];
  let received = 0;
  let yielded = 0;
  let total = null;
  for await (const {blob, remaining_bytes = "0"} of stream("maintenance/snapshot", {}, signal)) {
    const array = fromBase64(blob);
    // The database is followed by its SHA-256.
    total ??= Number(remaining_bytes) + array.length + HASH_BYTES;
    arrays.push(array);
    received += array.length;
    if (received - yielded >= PART_BYTES || received === total) {
      yield {part: new Blob(arrays), received, total};
      arrays = [];
      yielded = received;
    }
  }
  if (received !== total) {
    throw new Error("The member ended the snapshot early.");
  }
}

/** Let the user choose a file, and stream to it. An existing file is not replaced until the new one is closed. */
async function openChosenFile(fileName) {
  const handle = await window.showSaveFilePicker({suggestedName: fileName});
  return handle.createWritable();
}

/** A fallback for browsers that can only download a file all at once. */
function collectForDownload(fileName) {
  const parts = [];
  return {write: (part) => parts.push(part), close: () => download(parts, fileName), abort: () => {}};
}
