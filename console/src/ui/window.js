// Windowing: a long list has elements only for the rows in view.

/** Must equal `--row` in base.css. */
export const ROW_PX = 30;
const MARGIN_ROWS = 6;

/**
 * Pads `content` to the height of `total` rows, and returns the range of rows that it must hold.
 * @param {HTMLElement} scroller @param {HTMLElement} content @param {number} total
 */
export function visibleRows(scroller, content, total) {
  content.style.minHeight = `${total * ROW_PX}px`;
  const shown = Math.ceil(scroller.clientHeight / ROW_PX) + 2 * MARGIN_ROWS;
  const first = Math.max(0, Math.min(Math.floor(scroller.scrollTop / ROW_PX) - MARGIN_ROWS, total - shown));
  content.style.paddingTop = `${first * ROW_PX}px`;
  return [first, Math.min(total, first + shown)];
}

/** @param {HTMLElement} scroller @param {AbortSignal} signal @param {() => void} render */
export function onViewChange(scroller, signal, render) {
  const observer = new ResizeObserver(() => requestAnimationFrame(render));
  observer.observe(scroller);
  signal.addEventListener("abort", () => observer.disconnect());
  scroller.onscroll = render;
}
