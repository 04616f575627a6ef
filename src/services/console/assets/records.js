// The record list's detail pane, keyboard navigation, continued searches and live tail. The broker renders and escapes all markup; this
// script only moves elements from its responses into the page.

import { grouped, route } from "./live.js";
import { localize } from "./times.js";

const MAX_ROWS = 500;
const RETRY_MS = 3000;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const withParam = (href, name, value) => {
  const url = route(href);
  url.searchParams.set(name, value);
  return `${url.pathname}${url.search}`;
};

// Returns the element that `selector` finds in the response. An error has the HTTP status, if there was a response.
const load = async (href, selector, signal) => {
  const response = await fetch(route(href), { signal });
  const text = await response.text();
  const isJson = response.headers.get("content-type")?.includes("json");
  const page = new DOMParser().parseFromString(isJson ? "" : text, "text/html");
  const found = localize(page).querySelector(selector);
  if (found) return found;
  const message = isJson ? JSON.parse(text).error : page.querySelector(".problem")?.textContent;
  throw Object.assign(new Error(message ?? `the request failed with status ${response.status}`), { status: response.status });
};

const create = (name, properties) => Object.assign(document.createElement(name), properties);

const setUpDetails = (list, rows) => {
  const pane = list.querySelector(".record-pane");
  let selected = null;
  let loading = null;

  const close = () => {
    loading?.abort();
    selected?.removeAttribute("aria-current");
    selected = null;
    pane.hidden = true;
  };
  const closeButton = create("button", { type: "button", textContent: "Close", title: "Esc", onclick: close });

  const select = async (row) => {
    const link = row.querySelector("a");
    loading?.abort();
    loading = new AbortController();
    const { signal } = loading;
    selected?.removeAttribute("aria-current");
    selected = row;
    row.setAttribute("aria-current", "true");
    link.focus({ preventScroll: true });
    row.scrollIntoView({ block: "nearest" });
    const detail = await load(link.getAttribute("href"), ".record-detail", signal)
      .catch((error) => create("p", { className: "problem", textContent: error.message }));
    if (signal.aborted) return;
    pane.replaceChildren(closeButton, detail);
    pane.hidden = false;
    pane.scrollTop = 0;
    // The open pane can cover the row or change the height of all rows.
    row.scrollIntoView({ block: "nearest" });
  };

  rows.addEventListener("click", (event) => {
    const row = event.target.closest("tr");
    const isCopying = !event.target.closest("a") && !getSelection().isCollapsed;
    if (!row?.querySelector("a") || isCopying || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    select(row);
  });

  document.addEventListener("keydown", (event) => {
    if (event.target.closest("input, textarea, select") || event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.key === "Escape") close();
    if (event.key !== "j" && event.key !== "k") return;
    const all = [...rows.querySelectorAll("tr:not(.gap)")];
    const next = all[all.indexOf(selected) + (event.key === "j" ? 1 : -1)];
    if (next) select(next);
  });
};

// After rows were added in one direction, the paging link of that direction moves with them.
const moveEdge = (list, direction, cursor, hasMore) => {
  const link = list.querySelector(`[data-page=${direction}]`);
  const href = link.getAttribute("href");
  if (hasMore && href) link.href = withParam(href, direction === "older" ? "before" : "after", cursor);
  else link.removeAttribute("href");
};

const setUpSearch = (list, rows, status) => {
  const link = list.querySelector("[data-continue]");
  const { direction } = list.dataset;
  const count = Number(list.dataset.count);
  let covered = Number(list.dataset.covered);
  let running = null;

  // Returns the number of rows that were added.
  const step = async (signal) => {
    const page = await load(link.getAttribute("href"), "#records", signal);
    const found = [...page.querySelectorAll("tbody tr")];
    rows["reversed" in list.dataset ? "prepend" : "append"](...found);
    const notices = list.querySelector(".record-notices");
    for (const notice of page.querySelectorAll(".record-notices p")) {
      if (!notices.textContent.includes(notice.textContent)) notices.append(notice);
    }
    const remaining = Number(page.dataset.remaining);
    covered += Number(page.dataset.covered);
    moveEdge(list, direction, page.dataset[direction], remaining > 0);
    link.hidden = remaining === 0;
    link.href = withParam(link.getAttribute("href"), direction === "older" ? "before" : "after", page.dataset[direction]);
    const outcome = remaining > 0 || list.querySelector("[data-omission]") ? "The search is incomplete." : "Done.";
    status.textContent = `${rows.rows.length} found; searched ${grouped(covered)} of ${grouped(covered + remaining)} offsets. ${outcome}`;
    return found.length;
  };

  link?.addEventListener("click", async (event) => {
    // A long list continues on a new page.
    if (!running && rows.rows.length + 2 * count > MAX_ROWS) return;
    event.preventDefault();
    if (running) return running.abort();
    running = new AbortController();
    link.textContent = "Stop";
    try {
      for (let added = 0; added < count && !link.hidden; ) added += await step(running.signal);
    } catch (error) {
      if (!running.signal.aborted) status.textContent = `The search is incomplete: ${error.message}`;
    }
    running = null;
    link.textContent = "Continue";
  });
  return () => {
    running?.abort();
    link?.remove();
  };
};

const setUpTail = (list, rows, status, stopSearch) => {
  const link = list.querySelector("[data-tail]");
  let cursor = list.dataset.newer;
  let running = null;

  const show = (page) => {
    const found = [...page.querySelectorAll("tbody tr")];
    const skipped = Number(page.dataset.remaining);
    if (skipped > 0) {
      const gap = create("tr", { className: "gap" });
      gap.append(create("td", { colSpan: list.querySelectorAll("thead th").length, textContent: `Skipped ${grouped(skipped)} offsets to keep up.` }));
      found.push(gap);
    }
    if (found.length > 0) list.querySelector(".empty")?.remove();
    rows.prepend(...found);
    cursor = page.dataset.newer;
    moveEdge(list, "newer", cursor, false);
    if (rows.rows.length > MAX_ROWS) {
      while (rows.rows.length > MAX_ROWS) rows.deleteRow(-1);
      // The link would skip the removed rows.
      list.querySelector("[data-page=older]").removeAttribute("href");
    }
    list.querySelector(".record-notices").replaceWith(page.querySelector(".record-notices"));
    status.textContent = skipped > 0 ? "Live. The topic is busy, so only a sample is shown." : "Live.";
  };

  const pause = (message) => {
    running.abort();
    running = null;
    link.textContent = "Resume";
    link.classList.remove("is-live");
    status.textContent = message;
  };

  const follow = async () => {
    stopSearch();
    running = new AbortController();
    const { signal } = running;
    link.textContent = "Pause";
    link.classList.add("is-live");
    status.textContent = "Live.";
    while (!signal.aborted) {
      try {
        if (document.hidden) await sleep(1000);
        else show(await load(withParam(link.dataset.tail, "after", cursor), "#records", signal));
      } catch (error) {
        if (signal.aborted) return;
        if (error.status < 500 && error.status !== 429) return pause(`Stopped: ${error.message}`);
        status.textContent = `Retrying: ${error.status ? error.message : "the broker is not reachable"}`;
        await sleep(RETRY_MS);
      }
    }
  };

  link.hidden = false;
  // On any page but the newest, the link leads to the newest page.
  if (!("startsHere" in link.dataset)) return;
  link.addEventListener("click", (event) => {
    event.preventDefault();
    if (running) pause("Paused.");
    else follow();
  });
  if (location.hash === "#live") follow();
};

const list = document.querySelector("#records");
if (list) {
  const rows = list.querySelector("tbody");
  const status = list.querySelector(".record-status");
  setUpDetails(list, rows);
  setUpTail(list, rows, status, setUpSearch(list, rows, status));
}
