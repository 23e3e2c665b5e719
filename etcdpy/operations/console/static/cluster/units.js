// Formats numbers for display.

const UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB"];

/** Format a number of bytes, for example `1.5 MiB`. */
export function formatBytes(value) {
  let number = Number(value);
  let unit = 0;
  while (number >= 1024 && unit < UNITS.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${formatNumber(number)} ${UNITS[unit]}`;
}

/** Format a number with up to three digits, but never drop digits before the decimal point. */
export function formatNumber(value) {
  return Number(value).toLocaleString("en", {maximumFractionDigits: value < 10 ? 2 : value < 100 ? 1 : 0});
}
