// DOM and number formatting helpers. Data only becomes text nodes or attribute values, never markup.

function fill(node, { style, ...attributes }, children) {
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  Object.assign(node.style, style);
  node.append(...children.flat(Infinity).filter((child) => child || child === 0));
  return node;
}

export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

export const hue = (index) => `var(--hue-${index % 8})`;
export const swatch = (color) => html("span", { class: "swatch", style: { color } });
export const state = (tone, text) => html("span", { class: `state ${tone}` }, text);
export const empty = (text) => html("p", { class: "empty" }, text);
export const note = (...text) => html("p", { class: "note muted" }, text);
export const bar = (share, color) =>
  html("span", { class: "bar", style: { color } }, html("span", { style: { width: `${100 * share}%` } }));

// Renders untrusted client text, escaping invisible and bidirectional control characters.
export function literal(text) {
  const shown = text.replace(/[\p{Cc}\p{Cf}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);
  return html("code", { title: shown }, shown);
}

// Each column is [title, classes, cell function], or false to omit it. A row's `identity` lets update() follow it.
export function table(rows, ...columns) {
  const shown = columns.filter(Boolean);
  const line = (row) => html("tr", { "data-key": row.identity ?? row.id ?? row.address ?? row.name ?? "" },
    shown.map(([title, classes, cell]) => html("td", { class: classes, "data-label": title }, cell(row))));
  const titles = shown.map(([title, classes]) => html("th", { class: classes, scope: "col" }, title));
  return html("table", {}, html("thead", {}, html("tr", {}, titles)), html("tbody", {}, rows.map(line)));
}

// ---- updating in place, so that the focus, the selection and the scroll position survive

const keyOf = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;
const isInUse = (node) => node.contains(document.activeElement) || (!getSelection().isCollapsed && node.contains(getSelection().anchorNode));

function updateNode(shown, fresh) {
  if (shown.isEqualNode(fresh)) return shown;
  if (shown.nodeType === Node.TEXT_NODE) return Object.assign(shown, { data: fresh.data });
  for (const { name } of [...shown.attributes].filter((old) => !fresh.hasAttribute(old.name))) shown.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (name === "style") shown.style.cssText = value; // the Content-Security-Policy forbids setting the attribute
    else if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
  update(shown, fresh);
  return shown;
}

// Gives `shown` the same children as `fresh`. A node that moves loses the focus, so the others move around that one.
export function update(shown, fresh) {
  const unused = Map.groupBy(shown.childNodes, keyOf);
  const wanted = [...fresh.childNodes].map((node) => {
    const old = unused.get(keyOf(node))?.shift();
    return old ? updateNode(old, node) : node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  const kept = wanted.filter((node) => node.parentNode === shown);
  const anchor = wanted.indexOf(kept.find(isInUse) ?? kept[0]);
  if (anchor < 0) shown.append(...wanted);
  for (let i = anchor - 1; i >= 0; i--) if (wanted[i].nextSibling !== wanted[i + 1] || wanted[i].parentNode !== shown) wanted[i + 1].before(wanted[i]);
  for (let i = anchor + 1; anchor >= 0 && i < wanted.length; i++) if (wanted[i - 1].nextSibling !== wanted[i]) wanted[i - 1].after(wanted[i]);
}

// ---- numbers; undefined, NaN and negative values mean unknown

const UNKNOWN = "–";

const scaled = (base, units) => (value) => {
  if (!(value >= 0)) return UNKNOWN;
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= base;
  return Number(value.toPrecision(3)) + units[unit];
};

export const amount = scaled(1000, ["", "k", "M", "G"]);
export const micros = scaled(1000, [" µs", " ms", " s"]);
export const bytes = scaled(1024, [" B", " KB", " MB", " GB", " TB"]);
export const integer = (value) => (value >= 0 ? value.toLocaleString("en") : UNKNOWN);
export const percent = (share) => `${(100 * share).toFixed(share < 0.1 ? 1 : 0)}%`;
export const counted = (count, noun) => `${integer(count)} ${noun}${count === 1 ? "" : "s"}`;
export const clock = (seconds) => new Date(1000 * seconds).toTimeString().slice(0, 8);

export function duration(seconds) {
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([each]) => seconds >= 2 * each) ?? [1, "s"];
  return `${Math.max(0, Math.floor(seconds / size))} ${unit}`;
}
