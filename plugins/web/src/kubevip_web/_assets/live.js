"use strict";
// Keeps the page fresh: asks for it again, and changes only what differs, so that focus, selection and what was
// opened stay. Without this the page is complete, and the browser reloads it periodically.

const EVERY = 2000, PATIENCE = 4000; // milliseconds
const pause = document.getElementById("pause"), filter = document.getElementById("filter");
let isPaused = false, asking = null, next = 0, heardAt = new Date();

function follow(old, wanted) {
  if (old.nodeType !== wanted.nodeType || old.nodeName !== wanted.nodeName) return old.replaceWith(wanted);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== wanted.data) old.data = wanted.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const there = [...old.childNodes], children = [...wanted.childNodes];
  children.forEach((child, place) => (there[place] ? follow(there[place], child) : old.append(child)));
  there.slice(children.length).forEach((child) => child.remove());
}

function show(text) {
  const page = new DOMParser().parseFromString(text, "text/html");
  document.title = page.title;
  follow(document.getElementById("icon"), page.getElementById("icon"));
  for (const part of document.querySelectorAll("[data-live]")) {
    const wanted = page.getElementById(part.id);
    if (wanted) follow(part, wanted);
  }
}

function warn(text) {
  const old = document.getElementById("stale");
  if (!text) return old?.remove();
  const said = old ?? document.createElement("p");
  if (!old) {
    said.id = "stale";
    said.setAttribute("role", "alert");
    document.querySelector("header").append(said);
  }
  if (said.textContent !== text) said.textContent = text;
}

async function refresh() {
  clearTimeout(next);
  asking?.abort();
  const mine = (asking = new AbortController());
  const patience = setTimeout(() => mine.abort("late"), PATIENCE);
  try {
    const answer = await fetch(location.href, { signal: mine.signal, cache: "no-store" });
    if (answer.status === 401) return location.reload(); // signed out
    if (!answer.ok) throw new Error(answer.status);
    show(await answer.text());
    heardAt = new Date();
    warn("");
  } catch {
    if (mine !== asking) return; // a newer request took its place
    warn(`This node has not answered since ${heardAt.toISOString().slice(11, 19)} UTC. What you see is old.`);
  } finally {
    clearTimeout(patience);
  }
  if (mine === asking) next = setTimeout(turn, EVERY);
}

function turn() {
  if (!isPaused && !document.hidden) refresh();
}

pause.hidden = false;
pause.addEventListener("click", () => {
  isPaused = !isPaused;
  pause.textContent = isPaused ? "Go on" : "Pause";
  if (isPaused) clearTimeout(next);
  else turn();
});
document.addEventListener("visibilitychange", turn);
filter.addEventListener("input", () => {
  const address = new URL(location.href);
  if (filter.value) address.searchParams.set("q", filter.value);
  else address.searchParams.delete("q");
  history.replaceState(null, "", address);
  clearTimeout(next);
  next = setTimeout(refresh, 150);
});
next = setTimeout(turn, EVERY);
