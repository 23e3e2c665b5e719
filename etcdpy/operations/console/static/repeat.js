// Repeats a request, for views that show the current state.

/**
 * Call `refresh` repeatedly while the page is visible, pausing after each call.
 *
 * Stops when the signal is aborted or a call throws. An exception rejects `ended`. `now()` ends the current pause.
 */
export function repeat(refresh, pauseMs, signal) {
  let endPause = () => {};

  async function run() {
    while (!signal.aborted) {
      await refresh();
      await new Promise((resolve) => {
        endPause = resolve;
        setTimeout(resolve, pauseMs);
      });
      while (document.hidden) {
        await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, {once: true}));
      }
    }
  }

  return {ended: run(), now: () => endPause()};
}

/** Call `action` at a fixed interval until the signal is aborted, also while the page is hidden. */
export function every(intervalMs, action, signal) {
  const timer = setInterval(action, intervalMs);
  signal.addEventListener("abort", () => clearInterval(timer));
}
