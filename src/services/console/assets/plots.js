// Shows the value under the pointer in a plot, and keeps the elements marked with data-refresh up to date.
//
// Such an element is replaced by the element with the same id from a new copy of the page, so only the broker renders plots and tables.

import { route } from "./live.js";
import { localize } from "./times.js";

const REFRESH_MS = 5000;
const PENDING_REFRESH_MS = 1000;

// The plot under the pointer, with its original caption.
let inspected = null;

const release = () => {
  if (!inspected) return;
  inspected.plot.classList.remove("inspected");
  inspected.plot.querySelector("figcaption b").textContent = inspected.caption;
  inspected = null;
};

const inspect = ({ target, clientX }) => {
  const plot = target.closest?.(".plot[data-points]");
  if (plot !== inspected?.plot) release();
  if (!plot) return;
  const label = plot.querySelector("figcaption b");
  inspected ??= { plot, caption: label.textContent, points: plot.dataset.points.split(";").map((point) => point.split("|")) };
  const { left, width } = plot.querySelector(".chart").getBoundingClientRect();
  const distance = ([x]) => Math.abs(Number(x) - ((clientX - left) / width) * 100);
  const [x, time, value] = inspected.points.reduce((nearest, point) => (distance(point) < distance(nearest) ? point : nearest));
  for (const end of ["x1", "x2"]) plot.querySelector(".cursor").setAttribute(end, `${x}%`);
  label.textContent = `${time} · ${value}`;
  plot.classList.add("inspected");
};

document.addEventListener("pointermove", inspect);
document.addEventListener("pointerdown", inspect);
document.documentElement.addEventListener("pointerleave", (event) => event.pointerType === "mouse" && release());

// Replacing an element would discard the focus, the selection or the inspected value in it.
const isInUse = (part) => {
  const selection = getSelection();
  return part.querySelector(".pick :checked") || part.contains(document.activeElement) || part.contains(inspected?.plot ?? null) || (!selection.isCollapsed && selection.containsNode(part, true));
};

const scrollers = (part) => [...part.querySelectorAll(".wide")];

const refresh = async () => {
  if (document.hidden) return;
  const response = await fetch(route(location.pathname + location.search));
  if (!response.ok) throw new Error(response.statusText);
  const page = localize(new DOMParser().parseFromString(await response.text(), "text/html"));
  for (const part of document.querySelectorAll("[data-refresh]")) {
    const update = page.getElementById(part.id);
    if (!update || isInUse(part) || update.isEqualNode(part)) continue;
    const positions = scrollers(part).map((scroller) => scroller.scrollLeft);
    part.replaceWith(update);
    scrollers(update).forEach((scroller, at) => { scroller.scrollLeft = positions[at] ?? 0; });
  }
};

const staleNotice = Object.assign(document.createElement("p"), {
  className: "incomplete",
  role: "status",
  textContent: "This page could not be refreshed, so its figures are stale. Retrying.",
});

const schedule = () => {
  const first = document.querySelector("[data-refresh]");
  if (!first) return;
  const update = () => refresh().then(() => staleNotice.remove(), () => first.before(staleNotice)).then(schedule);
  setTimeout(update, document.querySelector("[data-pending]") ? PENDING_REFRESH_MS : REFRESH_MS);
};

schedule();
