// Keeps the page current, shows times in the browser's time zone, and posts actions and folds the
// topic tree without leaving the page. Every page works without this, in UTC.
//
// An update fetches the same URL and replaces the elements that have `data-live`. The server has
// escaped everything in them, and a parsed document runs no script.

const FOCUSABLE = "a, button, summary, [tabindex]";
const TIME_INPUTS = "input[type=datetime-local]";
const TIMEOUT_MS = 20000;
const toggle = document.getElementById("live");
const offline = document.getElementById("offline");
const result = document.getElementById("result");
let seconds = Number(document.body.dataset.refresh);
let isPaused = false;
let isHeldBySelection = false;
let updatedAt = new Date();
let timer;
let resultTimer;
let latestUpdate = 0;

// Relative URLs would inherit a user name and password from the address, which fetch refuses.
function request(path, options) {
  return fetch(location.origin + path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
}

// Such as 2026-05-01T14:30:00.000, with the offset that the browser's zone had at that time.
function localText(date) {
  return new Date(date - date.getTimezoneOffset() * 60000).toISOString().slice(0, -1);
}

// Each element keeps the precision that the server gave it.
function localizeTimes(root) {
  for (const element of root.querySelectorAll("time")) {
    if (element.dateTime.endsWith("Z")) {
      const text = localText(new Date(element.dateTime)).replace("T", " ");
      element.textContent = text.slice(0, element.textContent.length);
    }
  }
}

function localizeForms(root) {
  for (const element of root.querySelectorAll(".zone")) {
    element.textContent = Intl.DateTimeFormat().resolvedOptions().timeZone;
  }
  for (const input of root.querySelectorAll(TIME_INPUTS)) {
    const date = new Date(`${input.defaultValue}Z`);
    if (!Number.isNaN(date.getTime())) {
      input.defaultValue = localText(date).slice(0, 19);
      input.dataset.utc = date.toISOString();
    }
  }
}

// Last night lasts from 18:00 yesterday to 06:00 today.
function linkLastNight(link) {
  const now = new Date();
  const at = (days, hour) => new Date(now.getFullYear(), now.getMonth(), now.getDate() + days, hour);
  const parameters = new URLSearchParams(link.search);
  parameters.set("start", at(-1, 18).toISOString());
  parameters.set("end", at(0, 6).toISOString());
  link.search = parameters;
}

// Keeps the keyboard focus and the scroll positions, and leaves selected text and open forms alone.
function replace(old, fresh) {
  const selection = getSelection();
  const isSelected = !selection.isCollapsed && old.contains(selection.anchorNode);
  if (old.isEqualNode(fresh) || old.open) {
    return;
  }
  if (isSelected) {
    isHeldBySelection = true;
    return;
  }
  const focused = document.activeElement;
  const before = [...old.querySelectorAll(FOCUSABLE)];
  const scrolled = [...old.querySelectorAll(".table")].map((table) => table.scrollLeft);
  old.replaceWith(fresh);
  fresh.querySelectorAll(".table").forEach((table, index) => {
    table.scrollLeft = scrolled[index] ?? 0;
  });
  if (before.includes(focused)) {
    const after = [...fresh.querySelectorAll(FOCUSABLE)];
    // The target of a branch changes with each click, and its title does not.
    const name = (element) => element.title || element.href;
    const same = name(focused) && after.find((element) => name(element) === name(focused));
    (same || after[before.indexOf(focused)])?.focus({ preventScroll: true });
  }
}

async function update() {
  clearTimeout(timer);
  const number = ++latestUpdate;
  try {
    const response = await request(location.pathname + location.search);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (number !== latestUpdate) {
      return;
    }
    if (!response.ok) {
      throw new Error((page.querySelector("main .banner") ?? page.body).textContent);
    }
    localizeTimes(page);
    localizeForms(page);
    isHeldBySelection = false;
    for (const old of document.querySelectorAll("[data-live]")) {
      const fresh = page.getElementById(old.id);
      if (fresh) {
        replace(old, fresh);
      }
    }
    seconds = Number(page.body.dataset.refresh);
    updatedAt = new Date();
    offline.hidden = true;
  } catch (error) {
    const server = document.body.dataset.server ?? "The gateway";
    const reason = error.name === "Error" ? error.message : `${server} does not respond.`;
    offline.textContent = `Not updated since ${localText(updatedAt).slice(11, 19)}. ${reason}`;
    offline.hidden = false;
  }
  schedule();
}

// A page that nobody sees costs the gateway nothing.
function schedule() {
  clearTimeout(timer);
  toggle.hidden = seconds === 0;
  const running = isHeldBySelection ? "Paused: text is selected" : "Live";
  toggle.textContent = isPaused ? "Paused" : running;
  toggle.classList.toggle("paused", isPaused || isHeldBySelection);
  if (seconds > 0 && !isPaused && !document.hidden) {
    timer = setTimeout(update, seconds * 1000);
  }
}

function resume() {
  if (seconds > 0 && !isPaused && !document.hidden) {
    update();
  } else {
    schedule();
  }
}

async function post(form) {
  const body = new URLSearchParams(new FormData(form));
  clearTimeout(resultTimer);
  try {
    const response = await request(form.getAttribute("action"), { method: "POST", body });
    result.className = response.ok ? "ok" : "failed";
    result.textContent = await response.text();
  } catch {
    result.className = "failed";
    result.textContent = "The gateway did not respond; the action may or may not have happened.";
  }
  resultTimer = setTimeout(() => result.replaceChildren(), result.className === "ok" ? 5000 : 30000);
  await update();
}

toggle.addEventListener("click", () => {
  isPaused = !isPaused && !isHeldBySelection;
  if (isHeldBySelection) {
    getSelection().removeAllRanges();
    isHeldBySelection = false;
  }
  resume();
});
document.addEventListener("visibilitychange", resume);
document.addEventListener("submit", (event) => {
  if (event.target.method === "post") {
    event.preventDefault();
    const question = event.target.dataset.confirm;
    if (!question || confirm(question)) {
      post(event.target);
    }
  }
});
// The second click of a double click would repeat the action, or hit the button that undoes it.
document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("form[method=post] button")) {
    event.preventDefault();
  }
});
// A page that Back restores would keep the text of the search that has left it.
addEventListener("pageshow", (event) => {
  if (event.persisted) {
    for (const form of document.querySelectorAll("form[autocomplete=off]")) {
      form.reset();
    }
    resume();
  }
});
document.addEventListener("formdata", (event) => {
  for (const input of event.target.querySelectorAll(TIME_INPUTS)) {
    const date = new Date(input.value);
    if (!Number.isNaN(date.getTime())) {
      // A local time in the repeated hour of autumn stands for two instants.
      const isUnchanged = date.getTime() === new Date(input.defaultValue).getTime();
      event.formData.set(input.name, isUnchanged ? input.dataset.utc : date.toISOString());
    }
  }
}, true);
document.addEventListener("click", (event) => {
  const branch = event.target.closest("a.fold");
  if (branch && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    getSelection().removeAllRanges();
    branch.setAttribute("aria-busy", "true");
    history.replaceState(null, "", branch.search || location.pathname);
    update();
  }
});
localizeTimes(document);
localizeForms(document);
document.querySelectorAll("a[data-night]").forEach(linkLastNight);
schedule();
