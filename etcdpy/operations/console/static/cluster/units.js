// Formats numbers for display.

const UNITS = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/** Format a number of bytes like etcdctl and the member's own texts, for example `1.5 MB`. */
export function formatBytes(value) {
  let number = Number(value);
  let unit = 0;
  while (number >= 1000 && unit < UNITS.length - 1) {
    number /= 1000;
    unit += 1;
  }
  return `${number.toFixed(unit > 0 && number < 9.95 ? 1 : 0)} ${UNITS[unit]}`;
}

/** Format a number with up to three digits, but never drop digits before the decimal point. */
export function formatNumber(value) {
  return Number(value).toLocaleString("en", {maximumFractionDigits: value < 10 ? 2 : value < 100 ? 1 : 0});
}
