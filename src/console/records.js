// Searches a whole topic from the record list.

import { grouped, route } from "./live.js";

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
