// Keeps the console's pages up to date; they also work without it. All data comes from the JSON routes in docs/console.md and is inserted as text.

const EVERY_MS = 5000;
const FINDINGS_EVERY_MS = 10000;

const grouped = (number) => number.toLocaleString("en-US", { maximumFractionDigits: 0 });

const bytes = (count) => {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let at = 0;
  while (count >= 999.5 && at < units.length - 1) {
    count /= 1000;
    at += 1;
  }
  return `${count.toFixed(at > 0 && count < 99.5 ? 1 : 0)} ${units[at]}`;
};

const units = {
  "count": grouped,
  "per-second": (value) => `${value > 0 && value < 10 ? value.toFixed(1) : grouped(value)}/s`,
  "bytes-per-second": (value) => `${bytes(value)}/s`,
  "ms": (value) => `${value.toFixed(1)} ms`,
};

// A page may have been opened with a login in its address, which no request may have.
const route = (path) => new URL(path, location.origin);

// "partitions.0.end" in an answer.
const find = (answer, path) => path.split(".").reduce((found, part) => found?.[part], answer);

const shown = (value) => {
  if (value === null || value === undefined) return "–";
  return typeof value === "number" ? grouped(value) : String(value);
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

const refresh = async (part) => {
  if (document.hidden) return;
  const response = await fetch(route(part.dataset.live));
  if (!response.ok) return;
  const answer = await response.json();
  for (const value of part.querySelectorAll("[data-field]")) {
    const found = find(answer, value.dataset.field);
    const text = shown(found);
    if (value.textContent !== text) value.textContent = text;
    value.closest("[data-trouble]")?.classList.toggle("bad", found > 0);
  }
  for (const plot of part.querySelectorAll("[data-series]")) {
    draw(plot, find(answer, plot.dataset.series) ?? []);
  }
};

for (const part of document.querySelectorAll("[data-live]")) {
  // A broker that is away for a moment is asked again.
  setInterval(() => refresh(part).catch(() => {}), EVERY_MS);
}

const element = (name, className, ...inside) => {
  const made = Object.assign(document.createElement(name), { className });
  made.append(...inside);
  return made;
};

// The same as findings.rs makes.
const finding = ({ cause, evidence, next }) => {
  const lines = evidence.map((line) => element("li", "", line));
  return element("div", "finding", element("strong", "", cause), element("ul", "", ...lines), element("p", "", `Next: ${next}`));
};

const explain = async (part) => {
  if (document.hidden) return;
  const response = await fetch(route(part.dataset.findings));
  if (!response.ok) return;
  const { findings, well } = await response.json();
  const made = well === null ? findings.map(finding) : [element("p", "note well", well)];
  // What has not changed stays selected, and is not read out again.
  if (made.map((one) => one.textContent).join("") !== part.textContent) part.replaceChildren(...made);
};

for (const part of document.querySelectorAll("[data-findings]")) {
  // An answer may take seconds: the next question waits for it.
  const again = () => explain(part).catch(() => {}).then(() => setTimeout(again, FINDINGS_EVERY_MS));
  again();
}

// Bytes that are no text come as base64.
const content = (message, field) => {
  const value = message[field];
  if (typeof value === "string") return value;
  const encoded = message[`${field}_base64`];
  return encoded === undefined ? null : atob(encoded);
};

const cell = (row, text, className = "") => {
  const made = row.insertCell();
  made.className = className;
  if (text === null) {
    made.append(Object.assign(document.createElement("small"), { textContent: "null" }));
  } else {
    made.append(Object.assign(document.createElement("code"), { textContent: text }));
  }
};

const search = async (form, signal, tell) => {
  const query = new URLSearchParams(new FormData(form));
  const response = await fetch(route(`${form.dataset.search}?${query}`), { signal });
  if (!response.ok) throw new Error((await response.json()).error);
  const rows = document.querySelector("table.messages tbody");
  rows.replaceChildren();
  const lines = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await lines.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop();
    for (const line of parts) {
      const found = JSON.parse(line);
      if (found.error) throw new Error(found.error);
      if (found.searched !== undefined) {
        tell(found);
        continue;
      }
      const row = rows.insertRow();
      cell(row, new Date(found.timestamp).toISOString());
      cell(row, String(found.partition), "number");
      cell(row, String(found.offset), "number");
      cell(row, content(found, "key"));
      cell(row, content(found, "value"));
    }
  }
};

for (const form of document.querySelectorAll("form[data-search]")) {
  const [all, state] = [form.querySelector("[data-search-all]"), form.querySelector(".search-state")];
  const [bar, text, cancel] = state.children;
  all.hidden = false;
  let running = null;
  cancel.addEventListener("click", () => running?.abort());
  all.addEventListener("click", async () => {
    running?.abort();
    const own = new AbortController();
    running = own;
    state.hidden = false;
    cancel.hidden = false;
    for (const old of document.querySelectorAll(".empty, .full")) old.remove();
    let last = { searched: 0, of: 0, found: 0 };
    const tell = (now) => {
      last = now;
      bar.max = Math.max(now.of, 1);
      bar.value = now.searched;
      text.textContent = `${grouped(now.found)} found; searched ${grouped(now.searched)} of ${grouped(now.of)} records`;
    };
    tell(last);
    try {
      await search(form, own.signal, tell);
      text.textContent += last.searched < last.of ? ". Stopped at the result limit." : ". Done.";
    } catch (error) {
      if (running !== own) return;
      text.textContent = own.signal.aborted ? `${text.textContent}. Canceled.` : error.message;
    }
    cancel.hidden = true;
  });
}

document.addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input, textarea, select");
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const field = document.querySelector('[data-shortcut="/"]');
  if (field) {
    event.preventDefault();
    field.focus();
  }
});
