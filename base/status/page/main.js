// Fetches status.json every two seconds while the page is visible, and redraws the panels that have changed.
import { narrowToNode, readModel } from "./model.js";
import * as panels from "./panels.js";
import { clock, counted, duration, html, update } from "./view.js";

const POLL_MS = 2000;
const FIRST_POLLS_MS = [500, 500, 500]; // a metadata node polls the proxies only while the page is open
const TIMEOUT_MS = 5000;
const SOURCE = new URL("status.json", location.origin + location.pathname); // fetch rejects a URL with a password

const find = (selector) => document.querySelector(selector);
const spanButtons = [...document.querySelectorAll("#spans button")];
const charts = find("#traffic > div");
const chosenNode = () => new URLSearchParams(location.hash.slice(1)).get("node");
let model = null;
let chosenSpan = null;
let pointer = null;

// Defaults to the shortest span that covers the entire history.
function chartView() {
  const spans = spanButtons.map((button) => Number(button.value));
  const span = chosenSpan ?? spans.find((seconds) => seconds >= (model.history.at(-1)?.age ?? 0)) ?? spans.at(-1);
  spanButtons.forEach((button, i) => button.setAttribute("aria-pressed", spans[i] === span));
  return { span, pointer, width: charts.clientWidth };
}

function draw(id) {
  if (model) update(find(`#${id} > div`), html("div", {}, panels[id](narrowToNode(model, chosenNode()), chartView())));
}

function showVerdict(tone, text) {
  const verdict = find("#verdict");
  verdict.className = tone;
  if (verdict.textContent !== text) verdict.textContent = text; // avoids repeats in screen readers
  document.title = `${text} · Keyway`;
}

// Prefers the registered address, which the other tools show too.
function proxyAddress() {
  const [own] = model.reports;
  const registered = model.service?.proxies.find(({ id }) => id === own.id);
  return (registered ?? own).address;
}

function drawAll() {
  const who = model.atProxy ? `Proxy ${proxyAddress()}` : `Metadata node ${model.service.status.id}, all proxies`;
  const tone = model.problems[0]?.[0] ?? "good";
  find("#who").textContent = `${who} · version ${model.version} · up ${duration(model.now - model.started)}`;
  showVerdict(tone, { good: "Healthy", warn: counted(model.problems.length, "warning"), bad: model.unavailable ? "Down" : "Degraded" }[tone]);
  find("main").classList.toggle("of-node", Boolean(chosenNode()));
  find("main").classList.toggle("of-unknown-node", Boolean(chosenNode()) && !narrowToNode(model, chosenNode()).node);
  Object.keys(panels).forEach(draw);
}

function showStale(isStale) {
  const notice = find("#stale");
  const text = isStale ? `Out of date: ${model.atProxy ? "this proxy" : "this metadata node"} has not responded since ${clock(model.now)}. The page shows the state at that time.` : "";
  find("main").classList.toggle("stale", Boolean(isStale));
  notice.hidden = !isStale;
  if (notice.textContent !== text) notice.textContent = text;
}

async function refresh() {
  const response = await fetch(SOURCE, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  const status = response?.ok && await response.json().catch(() => null);
  showStale(!status && model);
  if (status) {
    model = readModel(status, model);
    drawAll();
  } else {
    showVerdict("bad", (response?.ok === false ? response.statusText : "Unreachable") + (model ? ` since ${clock(model.now)}` : ""));
  }
}

async function poll() {
  try {
    if (!document.hidden || !model) await refresh();
  } finally {
    setTimeout(poll, FIRST_POLLS_MS.shift() ?? POLL_MS);
  }
}

function point(x) {
  pointer = x;
  draw("traffic");
}

for (const button of spanButtons) {
  button.addEventListener("click", () => {
    chosenSpan = Number(button.value);
    draw("traffic");
  });
}
charts.addEventListener("pointermove", (event) => point(event.clientX - charts.getBoundingClientRect().left));
charts.addEventListener("pointerleave", () => point(null));
addEventListener("resize", () => draw("traffic"));
addEventListener("hashchange", () => {
  scrollTo(0, 0);
  if (model) drawAll();
});
poll();
