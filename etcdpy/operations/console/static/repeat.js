// Repeats a request, for views that show the current state.

/**
 * Call `refresh` again and again, with a pause between the end of a call and the next, while the page is visible.
 *
 * Ends when the signal is aborted or a call throws, which rejects `ended`. `now()` ends the current pause.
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
