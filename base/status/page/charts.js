// The slot ring and the line charts, in SVG.
import { SLOTS } from "./model.js";
import { clock, html, integer, svg, swatch } from "./view.js";

// ---- the ring: slot 0 is at the top

const RADIUS = { moving: 74, owners: 92, hot: 114 };

function onRing(slot, radius) {
  const angle = (2 * Math.PI * slot) / SLOTS;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((value) => value.toFixed(2));
}

// Each range is drawn as two arcs, because a single SVG arc cannot form a full circle.
function arcs(ranges, radius) {
  const arcTo = (slot) => `A${radius},${radius} 0 0 1 ${onRing(slot, radius)}`;
  return ranges.map(([first, last]) => {
    const gap = last - first > 200 ? 24 : 0;
    return `M${onRing(first + gap, radius)}${arcTo((first + last + 1) / 2)}${arcTo(last + 1 - gap)}`;
  }).join("");
}

export function ring({ shards, served, hotSlots, operations }) {
  const owned = ({ ranges, color, number, primary }) =>
    svg("path", { d: arcs(ranges, RADIUS.owners), style: { color: primary.up ? color : "var(--bad)" } },
      svg("title", {}, `Shard ${number}: ${ranges.slice(0, 20).map((range) => range.join("–")).join(", ")}`));
  const moving = ({ ranges, to }) =>
    svg("path", { class: "moving", d: arcs(ranges, RADIUS.moving), style: { color: to?.shard?.color } },
      svg("title", {}, `Migrating to ${to?.address}`));
  const hot = ({ slot, share }) => {
    const [cx, cy] = onRing(slot, RADIUS.hot);
    return svg("circle", { cx, cy, r: 1.5 + 6 * Math.sqrt(share) }, svg("title", {}, `Hot slot ${slot}`));
  };
  return svg("svg", { class: "ring", viewBox: "-125 -125 250 250", role: "img", "aria-label": "Slots by shard" },
    shards.map(owned),
    operations.flatMap(({ transfers }) => transfers).map(moving),
    hotSlots.map(hot),
    svg("text", { class: "total", y: 2 }, integer(served)),
    svg("text", { y: 20 }, served === SLOTS ? "slots, all served" : `of ${integer(SLOTS)} slots served`),
    hotSlots.length > 0 && svg("text", { x: 98, y: 120 }, "● hot slot"));
}

// ---- lines

const MARGIN = { left: 56, right: 6, top: 12, bottom: 20 };

// Returns the axis maximum: a round number whose half is also round.
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= value);
}

// A scale maps a list of values to the axis ticks, from the bottom up, and a function from a value to a share of the axis.
export function linear(values) {
  const top = ceiling(Math.max(...values));
  return { ticks: [0, top / 2, top], share: (value) => value / top };
}

// Covers whole powers of ten, so that one slow second does not flatten the usual latency.
export function logarithmic(values) {
  const powers = values.filter((value) => value > 0).map(Math.log10);
  const low = powers.length ? Math.floor(Math.min(...powers)) : 2;
  const high = Math.max(low + 1, Math.ceil(Math.max(...powers)));
  return {
    ticks: Array.from({ length: high - low + 1 }, (_, i) => 10 ** (low + i)),
    share: (value) => Math.max(Math.log10(value) - low, 0) / (high - low),
  };
}

// Splits the points into runs that have a value. Intervals without commands have no latency.
function runs(points, hasValue) {
  const found = [[]];
  for (const point of points) {
    if (hasValue(point)) found.at(-1).push(point);
    else found.push([]);
  }
  return found.filter((run) => run.length);
}

function axes({ x, y, ticks, span, now, width, height, format }) {
  const every = { 300: 60, 900: 180, 3600: 600 }[span] * (width < 480 ? 2 : 1);
  const ages = Array.from({ length: span / every + 1 }, (_, i) => (now % every) + i * every);
  return [
    ticks.map((value) => [
      svg("path", { class: "grid", d: `M${x(span)},${y(value)}H${x(0)}` }),
      svg("text", { x: x(span) - 8, y: y(value) + 4, "text-anchor": "end" }, value ? format(value) : "0"),
    ]),
    ages.filter((age) => age <= span && x(age) < width - 16).map((age) =>
      svg("text", { x: x(age), y: height - 3, "text-anchor": "middle" }, clock(now - age).slice(0, 5))),
  ];
}

const band = (left, right, top, bottom) => svg("path", { class: "gap", d: `M${left},${top}H${right}V${bottom}H${left}Z` });

// Each of `series` is [field, label, color]. The first is shaded; the others are drawn only if they are ever nonzero.
// The caption shows the values at `pointer` (pixels from the left edge), or the latest ones.
// Points that lack a proxy's traffic are a gap in the line. What the other proxies served then is dashed, unless it is zero.
export function lines({ history, now, completeSeconds }, { span, width, pointer }, { height, scale, format }, ...series) {
  const points = history.filter(({ age }) => age <= span);
  const { ticks, share } = scale(series.flatMap(([field]) => points.map((point) => point[field] ?? 0)));
  const x = (age) => width - MARGIN.right - (age / span) * (width - MARGIN.left - MARGIN.right);
  const y = (value) => height - MARGIN.bottom - share(value) * (height - MARGIN.top - MARGIN.bottom);
  const distance = (point) => Math.abs(x(point.age) - (pointer ?? width));
  const chosen = points.reduce((best, point) => (distance(point) < distance(best) ? point : best), points[0]);
  const pointed = chosen && pointer !== null;
  const complete = points.filter(({ age }) => age < completeSeconds);
  const partial = points.slice(complete.length);
  const path = (run, field) => `M${run.map((point) => [x(point.age).toFixed(1), y(point[field]).toFixed(1)]).join("L")}h0`;
  const draw = ([field, , color], i) => svg("g", { style: { color } },
    runs(complete, (point) => point[field] >= 0).map((run) => [
      i === 0 && svg("path", { class: "area", d: `${path(run, field)}V${y(0)}H${x(run[0].age)}Z` }),
      svg("path", { class: "line", d: path(run, field) }),
    ]),
    runs(partial, (point) => point[field] > 0).map((run) => svg("path", { class: "line partial", d: path(run, field) })));
  const caption = (field) => {
    if (!partial.includes(chosen)) return format(chosen?.[field]);
    return chosen[field] > 0 ? `≥ ${format(chosen[field])}` : format(NaN);
  };
  return html("figure", {},
    html("figcaption", {},
      series.map(([field, label, color]) =>
        html("span", {}, swatch(color), `${label} `, html("b", {}, caption(field)))),
      pointed && html("time", {}, clock(now - chosen.age))),
    svg("svg", { viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": `${series[0][1]} over time` },
      partial.length > 0 && band(x(partial.at(-1).age), x(partial[0].age), y(ticks.at(-1)), y(0)),
      axes({ x, y, ticks, span, now, width, height, format }),
      series.filter(([field], i) => i === 0 || points.some((point) => point[field] > 0)).map(draw).reverse(),
      pointed && svg("path", { class: "cursor", d: `M${x(chosen.age)},${y(0)}V${y(ticks.at(-1))}` })));
}
