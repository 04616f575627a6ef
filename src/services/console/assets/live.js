// Keeps the console's pages up to date; they also work without it. All data comes from the JSON routes in config/http-routes.md and is inserted as text.

const EVERY_MS = 5000;
const FINDINGS_EVERY_MS = 10000;

export const grouped = (number) => number.toLocaleString("en-US", { maximumFractionDigits: 0 });

// A page may have been opened with a login in its address, which no request may have.
export const route = (path) => new URL(path, location.origin);

// "partitions.0.end" in an answer.
export const find = (answer, path) => path.split(".").reduce((found, part) => found?.[part], answer);

const shown = (value) => {
  if (value === null || value === undefined) return "–";
  return typeof value === "number" ? grouped(value) : String(value);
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
  const advice = next.split(/`([^`]+)`/).map((part, index) => (index % 2 ? element("code", "", part) : part));
  return element("div", "finding", element("strong", "", cause), element("ul", "", ...lines), element("p", "", "Next: ", ...advice));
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

document.addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input, textarea, select");
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const field = document.querySelector('[data-shortcut="/"]');
  if (field) {
    event.preventDefault();
    field.focus();
  }
});
