// Pages work without this script. It keeps visible pages up to date, shows times in the user's time zone, and filters
// tables as the user types.
"use strict";

const main = document.getElementById("main");

const clock = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const date = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

function localize(root) {
  for (const time of root.querySelectorAll("time[data-as]")) {
    const at = new Date(time.dateTime);
    time.textContent = (time.dataset.as === "clock" ? clock : date).format(at);
    time.title = at.toLocaleString();
    delete time.dataset.as;
  }
}

const subject = (form) =>
  form.getAttribute("action") + [...form.querySelectorAll("[type=hidden], button")].map((one) => one.name + one.value).join();

// Patches `old` to match `fresh`. Unchanged nodes are kept, which preserves focus, selection and open sections.
function update(old, fresh) {
  if (old.nodeType !== fresh.nodeType || old.nodeName !== fresh.nodeName || old.id !== fresh.id) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // An open question must not come to mean another node or run.
  if (old.matches("form") && subject(old) !== subject(fresh)) {
    old.replaceWith(fresh);
    return;
  }
  // Leave form fields and a followed log alone.
  if (old.dataset.keep !== undefined || old.matches("input:not([type=hidden], [readonly]), select, textarea") || old.isEqualNode(fresh)) return;
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const before = [...old.childNodes];
  const after = [...fresh.childNodes];
  after.forEach((child, at) => (at < before.length ? update(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
}

const showEnd = () => main?.querySelector("[data-end]")?.scrollTo(0, 1e9);

let asking = false;
let again = false;

// Fetches the page again. A change during the request causes one more fetch.
async function refresh() {
  if (asking) {
    again = true;
    return;
  }
  asking = true;
  try {
    const answer = await fetch(location.href, { headers: { "dunlin-live": "1" } });
    if (answer.redirected) location.reload();
    else if (answer.ok) {
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      localize(page);
      keepLog(page.querySelector("[data-follow]"));
      const lines = main.querySelector("[data-end]");
      const wasAtEnd = !lines || lines.scrollHeight - lines.scrollTop - lines.clientHeight < 20;
      update(main, page.getElementById("main"));
      if (wasAtEnd) showEnd();
      document.querySelector(".foot").replaceWith(page.querySelector(".foot"));
      document.title = page.title;
      filter();
    }
  } catch {
    // The node or the network is down. The change stream reconnects by itself.
  }
  asking = false;
  if (again) {
    again = false;
    setTimeout(refresh, 250);
  }
}

// Streams run only while the page is visible.
const streams = [];
function stream(open) {
  let source = null;
  streams.push(() => {
    if (document.hidden) {
      source?.close();
      source = null;
    } else source ??= open();
  });
}

if (main?.dataset.live !== undefined) {
  stream(() => {
    const changes = new EventSource("/live");
    changes.onmessage = refresh;
    changes.onopen = () => document.body.classList.remove("cut");
    changes.onerror = () => document.body.classList.add("cut");
    return changes;
  });
  // Ages and resource usage change without any event.
  setInterval(() => document.hidden || refresh(), 30_000);
  // So do the logs of a project.
  setInterval(() => document.hidden || asking || (main.querySelector("[data-often]") && refresh()), 2_000);
}

// Takes the lines that missed the first page load from a later refresh. After that, only new lines are added.
function keepLog(fresh) {
  if (!log || !fresh) return;
  if (!isWhole && fresh !== log && fresh.childElementCount) {
    const at = (line) => line?.querySelector("time")?.dateTime ?? "";
    const newest = at(fresh.lastElementChild);
    log.replaceChildren(...fresh.children, ...[...log.children].filter((line) => at(line) > newest));
    isWhole = true;
  }
  if (!log.childElementCount) return;
  log.hidden = false;
  if (isAtEnd) log.scrollTop = log.scrollHeight;
  for (const { previousElementSibling: before } of [log, fresh]) if (before?.matches(".empty")) before.remove();
}

const log = document.querySelector("[data-follow]");
let isWhole = Boolean(log?.childElementCount);
let isAtEnd = true;
if (log) {
  // The log follows new lines, unless the user is reading older ones.
  log.addEventListener("scroll", () => (isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 20));
  const MOST = 1_000;
  stream(() => {
    const lines = new EventSource(log.dataset.follow + location.search);
    lines.onmessage = ({ data }) => {
      const line = new DOMParser().parseFromString(data, "text/html").querySelector("li");
      localize(line);
      log.append(line);
      while (log.childElementCount > MOST) log.firstElementChild.remove();
      keepLog(log);
    };
    return lines;
  });
}

function filter() {
  const field = document.querySelector("[data-filter]");
  const table = field && document.querySelector("table." + field.dataset.filter);
  if (!table) return;
  const wanted = field.value.trim().toLowerCase();
  for (const body of table.tBodies) {
    const project = body.querySelector("th[scope=rowgroup]");
    const rows = [...body.rows];
    for (const row of rows) row.hidden = !row.id.includes(wanted);
    // The project's name goes in the first visible row.
    const shown = rows.filter((row) => !row.hidden);
    if (shown.length) {
      shown[0].prepend(project);
      project.rowSpan = shown.length;
    }
  }
}
document.querySelector("[data-filter]")?.addEventListener("input", filter);

document.addEventListener("visibilitychange", () => {
  streams.forEach((check) => check());
  if (!document.hidden && main?.dataset.live !== undefined) refresh();
});
document.addEventListener("focusin", ({ target }) => target.matches(".copy") && target.select());
document.addEventListener("keydown", ({ key, target }) => {
  const question = key === "Escape" && target.closest(".ask[open]");
  if (!question) return;
  question.open = false;
  question.querySelector("summary").focus();
});

// A deploy or a removal takes a while, and a second press would repeat it.
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (form.dataset.keep !== undefined) event.preventDefault();
  else if (form.getAttribute("method") === "post") {
    form.dataset.keep = "";
    event.submitter?.classList.add("s", "busy");
    const release = () => {
      delete form.dataset.keep;
      event.submitter?.classList.remove("s", "busy");
    };
    setTimeout(release, 30_000);
    addEventListener("pagehide", release, { once: true });
  }
});

localize(document);
showEnd();
keepLog(log);
streams.forEach((check) => check());
