// Redraws plots when live.js has refreshed their data.

import { bytes, find, grouped } from "./live.js";

const units = {
  "count": grouped,
  "per-second": (value) => `${value > 0 && value < 10 ? value.toFixed(1) : grouped(value)}/s`,
  "bytes-per-second": (value) => `${bytes(value)}/s`,
  "ms": (value) => `${value.toFixed(1)} ms`,
};

// The same line as plots.rs draws.
const draw = (plot, points) => {
  const [width, height] = [600, 100];
  const most = Math.max(0, ...points);
  const step = width / (Math.max(points.length, 2) - 1);
  const place = (value, at) => {
    const part = most > 0 ? value / most : 0;
    return `${(at * step).toFixed(1)},${(height - part * (height - 4) - 1).toFixed(1)}`;
  };
  const show = units[plot.dataset.unit];
  plot.querySelector("polyline").setAttribute("points", points.map(place).join(" "));
  plot.querySelector("[data-latest]").textContent = points.length ? show(points.at(-1)) : "–";
  plot.querySelector("[data-most]").textContent = show(most);
};

document.addEventListener("refreshed", ({ target: part, detail: answer }) => {
  for (const plot of part.querySelectorAll("[data-series]")) {
    draw(plot, find(answer, plot.dataset.series) ?? []);
  }
});
