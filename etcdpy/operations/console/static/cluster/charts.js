// Charts of the recent activity of the member that serves this page.

import {callConsole} from "../api.js";
import {element} from "../dom.js";
import {formatBytes, formatNumber} from "./units.js";

const WIDTH = 360;
const HEIGHT = 120;
const TOP = 16;
const BOTTOM = 104;

/** Each line has a label and a function that returns its value in a sample, or null. */
const CHARTS = [
  {
    title: "Requests per second",
    format: formatNumber,
    lines: [
      ["Reads", (sample) => sample.reads_per_second],
      ["Writes", (sample) => sample.writes_per_second],
    ],
  },
  {
    title: "Time to answer a request",
    format: (value) => `${formatNumber(value)} ms`,
    lines: [
      ["Mean", (sample) => sample.mean_latency_ms],
      ["99 % within", (sample) => sample.p99_latency_ms],
    ],
  },
  {
    title: "Database",
    format: formatBytes,
    lines: [
      ["Size", (sample) => sample.size_bytes],
      ["In use", (sample) => sample.in_use_bytes],
    ],
  },
];

/** Read the samples and return the charts. */
export async function activityCharts(signal) {
  const {samples} = await callConsole("activity", {}, signal);
  if (samples.length < 2) {
    return element("p", {class: "empty"}, "The charts appear when the member has run for 10 seconds.");
  }
  return CHARTS.map((chart) => figure(chart, samples));
}

function figure({title, format, lines}, samples) {
  const minutes = Math.round((samples.at(-1).unix_ms - samples[0].unix_ms) / 60_000);
  const begin = minutes ? `${minutes} min ago` : "less than 1 min ago";
  const series = lines.map(([label, read]) => ({label, values: samples.map(read)}));
  const highest = Math.max(...series.flatMap(({values}) => values));
  const rows = series.map(({label, values}) => {
    const known = values.filter((value) => value !== null);
    return {label, now: shown(values.at(-1), format), highest: shown(known.length ? Math.max(...known) : null, format)};
  });
  const description = rows.map((row) => `${row.label}: now ${row.now}, highest ${row.highest}`).join(". ");
  return element(
    "figure",
    {},
    element("figcaption", {}, title),
    svg(
      "svg",
      {viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": `${title} since ${begin}. ${description}.`},
      svg("path", {class: "grid", d: `M0 ${TOP}H${WIDTH}M0 ${BOTTOM}H${WIDTH}`}),
      series.map(({values}, index) => svg("path", {class: `line-${index}`, d: linePath(samples, values, highest)})),
      svg("text", {x: 0, y: TOP - 4}, format(highest)),
      svg("text", {x: 0, y: HEIGHT - 4}, begin),
      svg("text", {x: WIDTH, y: HEIGHT - 4, "text-anchor": "end"}, "now"),
    ),
    element("div", {class: "legend", "aria-hidden": "true"}, rows.map(legendRow)),
  );
}

function legendRow({label, now, highest}, index) {
  return [
    svg("svg", {viewBox: "0 0 28 8"}, svg("path", {class: `line-${index}`, d: "M2 4H26"})),
    element("span", {}, label),
    element("strong", {}, now),
    element("span", {class: "hint"}, `highest ${highest}`),
  ];
}

function shown(value, format) {
  return value === null ? "none" : format(value);
}

/** Return the SVG path of a line, with a gap wherever a value is null. */
function linePath(samples, values, highest) {
  const begin = samples[0].unix_ms;
  const duration = samples.at(-1).unix_ms - begin;
  let path = "";
  let command = "M";
  values.forEach((value, index) => {
    if (value === null) {
      command = "M";
      return;
    }
    const x = (WIDTH * (samples[index].unix_ms - begin)) / duration;
    const y = BOTTOM - ((BOTTOM - TOP) * value) / (highest || 1);
    // A line of length zero is a dot, for a value between two nulls.
    path += `${command}${x.toFixed(1)} ${y.toFixed(1)}${command === "M" ? "h0" : ""}`;
    command = "L";
  });
  return path;
}

function svg(tag, attributes, ...children) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) {
    created.setAttribute(name, value);
  }
  created.append(...children.flat());
  return created;
}
