// Expands the frames in which Kubernetes 1.38 and later can store a value.
//
// A frame has the magic, a byte for the algorithm, a little-endian CRC32C of all other bytes, and the body.
// The body is either the value itself, or its length as a varint and a raw DEFLATE stream.

import {fromArray, toArray} from "../bytes.js";

const MAGIC = "\0k8s";
const STORED = 0;
const DEFLATE = 1;
const CHECKSUM_START = 5;
const BODY_START = 9;
const CASTAGNOLI = 0x82f63b78;
// The API server neither compresses nor expands a larger value.
const EXPANDED_BYTES_MAX = 1472 * 1024;
// A browser expands each piece of input completely, and DEFLATE can expand data a thousandfold.
const PIECE_BYTES = 1024;
const DAMAGED = "it is damaged";

/** Return `{content, note}`. The content of a value that is not an intact frame is the value itself. */
export async function expand(bytes) {
  if (!bytes.startsWith(MAGIC)) {
    return {content: bytes, note: ""};
  }
  try {
    const content = await readFrame(bytes);
    return {content, note: "Kubernetes has stored this value compressed. Copy expands it, and Download saves the stored bytes."};
  } catch (error) {
    const reason = error instanceof RangeError ? error.message : DAMAGED;
    return {content: bytes, note: `This compressed Kubernetes value cannot be read: ${reason}.`};
  }
}

async function readFrame(bytes) {
  const body = bytes.slice(BODY_START);
  const stored = new DataView(toArray(bytes.slice(CHECKSUM_START, BODY_START)).buffer);
  if (stored.byteLength < 4 || stored.getUint32(0, true) !== crc32c(bytes.slice(0, CHECKSUM_START) + body)) {
    throw new RangeError(DAMAGED);
  }
  const algorithm = bytes.charCodeAt(MAGIC.length);
  if (algorithm === STORED) {
    return body;
  }
  if (algorithm !== DEFLATE) {
    throw new RangeError(`the algorithm ${algorithm} is unknown`);
  }
  const [varint] = body.match(/^[\x80-\xff]{0,9}[^\x80-\xff]/);
  const size = toArray(varint).reduceRight((sum, byte) => 128 * sum + (byte & 0x7f), 0);
  if (size > EXPANDED_BYTES_MAX) {
    throw new RangeError(`it would expand beyond Kubernetes' limit of ${EXPANDED_BYTES_MAX.toLocaleString("en")} bytes`);
  }
  return inflate(body.slice(varint.length), size);
}

/** Return the content of a DEFLATE stream, which must have exactly this size. */
async function inflate(stream, size) {
  let position = 0;
  const pieces = new ReadableStream({
    pull(controller) {
      if (position < stream.length) {
        controller.enqueue(toArray(stream.slice(position, (position += PIECE_BYTES))));
      } else {
        controller.close();
      }
    },
  });
  const reader = pieces.pipeThrough(new DecompressionStream("deflate-raw")).getReader();
  let content = "";
  while (content.length <= size) {
    const {done, value} = await reader.read();
    if (done) {
      break;
    }
    content += fromArray(value);
  }
  await reader.cancel();
  if (content.length !== size) {
    throw new RangeError(DAMAGED);
  }
  return content;
}

function crc32c(bytes) {
  let sum = -1;
  for (const byte of toArray(bytes)) {
    sum ^= byte;
    for (let bit = 0; bit < 8; bit += 1) {
      sum = (sum >>> 1) ^ (CASTAGNOLI & -(sum & 1));
    }
  }
  return ~sum >>> 0;
}
