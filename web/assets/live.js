// Keeps the page current, and posts actions without leaving it. Every page works without this.
//
// An update fetches the same URL and replaces the elements that have `data-live`. The server has
// escaped everything in them, and a parsed document runs no script.

const FOCUSABLE = "a, button, [tabindex]";
const TIMEOUT_MS = 20000;
const toggle = document.getElementById("live");
const offline = document.getElementById("offline");
const result = document.getElementById("result");
let seconds = Number(document.body.dataset.refresh);
let isPaused = false;
let updatedAt = new Date();
let timer;
let resultTimer;

// Relative URLs would inherit a user name and password from the address, which fetch refuses.
function request(path, options) {
  return fetch(location.origin + path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
}

// Keeps the keyboard focus and the scroll positions, and leaves selected text alone.
function replace(old, fresh) {
  const selection = getSelection();
  if (old.isEqualNode(fresh) || (!selection.isCollapsed && old.contains(selection.anchorNode))) {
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
    const same = focused.href && after.find((one) => one.href === focused.href);
    (same || after[before.indexOf(focused)])?.focus({ preventScroll: true });
  }
}

async function update() {
  clearTimeout(timer);
  try {
    const response = await request(location.pathname + location.search);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok) {
      throw new Error((page.querySelector("main .banner") ?? page.body).textContent);
    }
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
    offline.textContent = `Not updated since ${updatedAt.toISOString().slice(11, 19)} UTC. ${reason}`;
    offline.hidden = false;
  }
  schedule();
}

// A page that nobody sees costs the gateway nothing.
function schedule() {
  clearTimeout(timer);
  toggle.hidden = seconds === 0;
  toggle.textContent = isPaused ? "Paused" : "Live";
  toggle.classList.toggle("paused", isPaused);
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
  isPaused = !isPaused;
  resume();
});
document.addEventListener("visibilitychange", resume);
document.addEventListener("submit", (event) => {
  if (event.target.method === "post") {
    event.preventDefault();
    post(event.target);
  }
});
schedule();
