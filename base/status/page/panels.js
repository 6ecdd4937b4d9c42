// One render function per section of index.html, named after its id. Each maps the model to the section's content.
import { linear, lines, logarithmic, ring } from "./charts.js";
import { SLOTS, byAddress, expiryTone, isAbsent, readHistory, sum } from "./model.js";
import {
  amount, bar, bytes, clock, counted, duration, empty, html, hue, integer, literal, micros, note, percent, state, swatch, table,
} from "./view.js";

const shardMark = (shard) => (shard ? [swatch(shard.color), shard.number] : "–");
const shardNumber = ({ shard }) => shard > 0 && shardMark({ number: shard, color: hue(shard - 1) });
const nodeLink = (address) => html("a", { href: `#${new URLSearchParams({ node: address })}` }, address);
const nothing = (model, text) => empty(model.reports.length ? text : "Unknown, because no proxy has reported.");
const noService = (model) =>
  empty(model.service === null ? "The metadata service is unreachable." : "This proxy does not use the metadata service.");

// Warnings from the metadata service put `commands` in backticks.
export const problems = (model) => model.problems.map(([tone, text]) =>
  html("p", { class: `card state ${tone}`, "data-key": text.slice(0, 40) }, html("span", {}, text.split("`").map((part, i) => (i % 2 ? literal(part) : part)))));

// Returns the errors per second that applications notice.
function noticedErrors({ history: [now], errors: rows }) {
  const all = sum(rows, (row) => row.recent);
  return all ? (now?.errors * sum(rows, (row) => (row.routine ? 0 : row.recent))) / all : now?.errors;
}

// A primary that is down reports nothing, so the others give only a lower bound.
function total({ shards }, field, format) {
  const known = shards.map(({ primary }) => primary[field]).filter((value) => value >= 0);
  if (!known.length) return format(NaN);
  return (known.length < shards.length ? "≥ " : "") + format(sum(known, (value) => value));
}

export function figures(model) {
  const now = model.history[0] ?? {};
  const share = (label, list) => {
    const up = list.filter((node) => node.up).length;
    return [label, `${up} of ${list.length}`, up < list.length];
  };
  return [
    ["Commands/s", amount(now.commands)],
    ["p99 latency", micros(now.p99)],
    ["Errors/s", amount(now.errors), noticedErrors(model) > now.commands / 100],
    ["Clients", integer(model.reports.length ? sum(model.reports, (report) => report.clients) : NaN)],
    ["Keys", total(model, "key_count", (count) => (count < 1e6 ? integer(count) : amount(count)))],
    ["Memory", total(model, "memory", bytes)],
    share("Shards up", model.shards.map(({ primary }) => primary)),
    share("Replicas up", model.nodes.filter(({ role }) => role === "replica")),
  ].map(([label, value, alarming]) =>
    html("p", { class: "card" }, html("small", {}, label), html("strong", { class: alarming ? "bad" : "" }, value)));
}

export function slots(model) {
  if (!model.shards.length) return empty("No cluster topology is available.");
  const highest = Math.max(...model.shards.map(({ rate }) => rate));
  return [
    ring(model),
    table(model.shards,
      ["Shard", "", shardMark],
      ["Primary", "fill wrap", ({ primary }) => (primary.up ? primary.address : state("bad", `${primary.address} ${primary.loading ? "loading" : "down"}`))],
      ["Slots", "number wide", ({ primary }) => integer(primary.slots)],
      ["Requests/s", "number", ({ rate, color }) => [amount(rate), highest > 0 && bar(rate / highest, color)]]),
    note(`Sampled ${model.atProxy ? "on this proxy" : "on all proxies"}. A command counts once per key.`),
  ];
}

// A name does not tell which of an application's hosts has sent a command, so the address is shown too.
const sender = (name, address, user) => [
  name && html("p", {}, literal(name)),
  html("p", {}, address || (!name && "–")),
  user && user !== "default" && html("p", { class: "muted" }, "user ", literal(user)),
];

export function errors(model) {
  if (!model.errors.length) return nothing(model, "No errors.");
  return table(model.errors,
    ["Code", "", (row) => html("b", { class: row.routine ? "muted" : "bad" }, literal(row.code))],
    ["Command", "clip", (row) => literal(row.command.replace("|", " ").toUpperCase() || "–")],
    ["Count", "number", (row) => integer(row.count)],
    ["Latest message", "fill wrap", (row) => [literal(row.message), row.routine && html("p", { class: "muted" }, "Client libraries usually handle this one.")]],
    ["Latest sender", "sender", (row) => sender(row.client_name, row.client_address, row.user)],
    ["Age", "number", (row) => duration(row.age_ms / 1000)]);
}

// Errors have their own chart, because on the scale of the commands even a serious error rate is a flat line.
export const traffic = (model, chart) => [
  lines(model, chart, { height: 130, scale: linear, format: amount },
    ["commands", model.atProxy ? "Commands/s, this proxy" : "Commands/s", hue(0)]),
  lines(model, chart, { height: 84, scale: linear, format: amount }, ["errors", "Errors/s", "var(--bad)"]),
  lines(model, chart, { height: 140, scale: logarithmic, format: micros },
    ["p99", model.reports.length > 1 ? "p99 latency, slowest proxy" : "p99 latency", hue(2)], ["p50", "Median", hue(1)]),
  model.history.some(({ age }) => age >= model.completeSeconds && age <= chart.span)
    && note("Gray: data is missing, because a proxy has stopped or restarted. Dashed lines show the other proxies."),
];

export function failover(model) {
  if (model.service === null) return html("p", { class: "empty warn" }, "The metadata service is unreachable, so failover may be unavailable.");
  if (!model.service) return noService(model);
  if (!model.service.status.attached) return empty("No cluster is attached.");
  if (!model.service.shards.length) return empty("This node belongs to no shard.");
  const isUp = (address) => model.nodes.find((one) => one.address === address)?.up !== false;
  const tone = (shard) => {
    if (shard.down || model.service.status.leader === 0) return "bad";
    return shard.can_fail_over ? "good" : "warn";
  };
  return table(model.service.shards.map((shard) => ({ ...shard, identity: shard.shard, ready: shard.in_sync.filter(isUp) })),
    ["Shard", "", shardNumber],
    ["In-sync replicas", "list", ({ ready }) => (ready.length ? ready.map((address) => html("span", {}, nodeLink(address))) : "none")],
    ["If the primary crashes", "fill wrap", (shard) => state(tone(shard), shard.on_crash)]);
}

export function hosts(model) {
  const rows = model.service?.hosts ?? [];
  if (rows.length < 2) return [];
  const tone = (name) => ({ up: "good", down: "bad", unknown: "muted" })[name] ?? "warn";
  const port = ({ address }) => address.slice(address.lastIndexOf(":"));
  const entry = (process) => html("p", {}, port(process), process.shard > 0 && html("small", {}, ` shard ${process.shard}`),
    !["up", "unknown"].includes(process.state) && html("span", { class: tone(process.state) }, ` ${process.state}`));
  const withRole = (role) => (host) => host.processes.filter((process) => process.role === role).map(entry);
  return table(rows.map((host) => ({ ...host, identity: host.host })),
    ["Host", "", (host) => host.host],
    ["State", "", (host) => state(tone(host.state), host.state)],
    ["Primaries", "wide", withRole("primary")],
    ["Replicas", "wide", withRole("replica")],
    ["Metadata", "wide", withRole("metadata")],
    ["Proxy", "wide", withRole("proxy")]);
}

function nodeState(node) {
  if (node.loading) return html("span", { class: "wrap" }, state("warn", `loading: ${node.loading}`));
  if (node.busy) return state("warn", "busy");
  if (!node.up) return state("bad", node.failed ? "failed" : node.reachable === 0 ? "unreachable" : "not serving");
  if (node.reachable < 0) return state("muted", "unknown");
  if (node.sync === "saving") return state("warn", "saving");
  if (node.sync === "out-of-sync") return state("warn", "out of sync");
  return node.linked === 0 ? state("warn", "not replicating") : state("good", "up");
}

const flagged = (isShort, text) => (isShort ? html("b", { class: "warn" }, text) : text);
const fullness = (node) => flagged(node.memory_high, node.maxmemory > 0 ? percent(node.memory / node.maxmemory) : "–");
const cpuUsage = (node) => flagged(node.cpu_high, node.cpu_percent >= 0 ? `${node.cpu_percent}%` : "–");
const freeDisk = (node) => flagged(node.disk_low, bytes(node.disk_free));

export function node({ node: shown, address = "" }) {
  const back = html("a", { href: "#", class: "muted" }, "Back to the cluster");
  if (!shown) return html("h2", {}, html("span", {}, "Node ", literal(address), " is not in the cluster."), back);
  const facts = [
    ["State", nodeState(shown)],
    ["Role", shown.role],
    ["Shard", shardMark(shown.shard)],
    shown.role === "replica" ? ["Lag", bytes(shown.lag)] : ["Slots", integer(shown.slots)],
    ["Shard's requests/s", amount(shown.shard?.rate)],
    ["Memory", bytes(shown.memory)],
    ["Memory limit", shown.maxmemory ? bytes(shown.maxmemory) : "none"],
    ["CPU", cpuUsage(shown)],
    ["Free disk", freeDisk(shown)],
    ["Keys", integer(shown.key_count)],
    ["Evicted keys", integer(shown.evicted_keys)],
    ["Server", shown.server ? `${shown.server} ${shown.version}` : "–"],
    ["ID", literal(shown.id)],
  ];
  return [
    html("h2", {}, `Node ${shown.address}`, back),
    html("dl", {}, facts.map(([name, value]) => html("div", {}, html("dt", { class: "muted" }, name), html("dd", {}, value)))),
  ];
}

export function culprits(model) {
  if (!model.culprits.length) return nothing(model, "None detected.");
  return table(model.culprits,
    ["Command", "fill wrap", (row) => literal(`${row.command} ${row.script}`)],
    ["Keys", "sender", (row) => [literal(row.key || row.keys || "–"), row.key && row.key !== row.keys && html("p", { class: "muted" }, "of ", literal(row.keys))]],
    ["Sender", "sender", (row) => sender(row.client_name, row.client_address, row.user)],
    ["Node", "wide", (row) => nodeLink(row.node)],
    ["Calls", "number wide", (row) => integer(row.calls)],
    ["Longest", "number wide", (row) => micros(row.max_us)],
    ["Total", "number", (row) => micros(row.execution_us)]);
}

function memory({ memoryScan: scan, now }, list, ...columns) {
  const command = literal("keyway-cli memory");
  if (!scan?.[list]) return empty(html("span", {}, "Run ", command, " to measure the keys."));
  return [
    scan[list].length ? table(scan[list], ...columns,
      ["Memory", "number", (row) => bytes(row.bytes)],
      ["Share", "number", (row) => percent(row.bytes / scan.bytes)]) : note("None among the cluster's largest."),
    note(`Measured ${duration(now - scan.time)} ago by `, command),
  ];
}

export const largeKeys = (model) => memory(model, "largest_keys", ["Key", "fill", (row) => literal(row.name)], ["Shard", "", shardNumber]);
export const largePrefixes = (model) =>
  memory(model, "prefixes", ["Prefix", "fill", (row) => literal(row.name)], ["Keys", "number", (row) => amount(row.keys)]);
export const largeSlots = (model) => memory(model, "slots", ["Slot", "fill", (row) => row.slot], ["Shard", "", shardNumber]);

export function nodes(model) {
  if (!model.nodes.length) return empty("No cluster topology is available.");
  return table(model.nodes,
    ["#", "", (node) => node.role === "primary" && shardMark(node.shard)],
    ["Node", "", (node) => html("span", { class: node.role, title: node.id }, nodeLink(node.address))],
    ["Role", "wide", (node) => node.role],
    ["State", "", nodeState],
    ["Memory", "number", (node) => bytes(node.memory)],
    ["Full", "number wide", fullness],
    ["CPU", "number wide", cpuUsage],
    ["Free disk", "number wide", freeDisk],
    ["Lag", "number wide", (node) => node.role === "replica" && bytes(node.lag)]);
}

// Returns [title, fraction complete, caption].
function progress({ kind, step, fields }) {
  if (kind === "failover") {
    const fences = step === "fence";
    return [`Failover (${fields.reason})`, fences ? 1 / 3 : 2 / 3, fences ? "Fencing the old primary" : "Promoting a replica"];
  }
  if (kind !== "move") return [kind, 0, step];
  const [total, moved, left, keys] = [fields.total, fields.moved, fields.left, fields.keys].map(Number);
  const title = fields.cancelled ? "Canceling slot migration" : fields.paused ? "Slot migration paused" : "Slot migration";
  const done = `${integer(moved)} of ${counted(total, "slot")}, ${counted(keys + Number(fields.now ?? 0), "key")}`;
  return [title, (moved + left) / total, left ? `${done}; ${integer(left)} skipped` : done];
}

export function operations(model) {
  if (!model.service) return noService(model);
  if (!model.operations.length) return empty("No failover or slot migration is in progress.");
  const end = (node) => [node?.shard && swatch(node.shard.color), node?.address ?? "…"];
  return model.operations.map((operation) => {
    const [title, share, text] = progress(operation);
    return html("div", { class: "operation" },
      html("h3", {}, title, html("span", {}, percent(share))),
      bar(share, hue(0)),
      html("p", { class: "muted" }, text),
      operation.transfers.map(({ from, to }) => html("p", {}, end(from), " → ", end(to))),
      operation.remarks.map((remark) => html("p", { class: "warn" }, remark)));
  });
}

export function events(model) {
  if (!model.service) return noService(model);
  const rows = [...model.service.events ?? []].reverse();
  if (!rows.length) return empty("No recent events.");
  const time = ({ time_ms: ms }) => html("time", { title: new Date(ms).toISOString() }, clock(ms / 1000));
  return [
    table(rows,
      ["Time", "wide", time],
      ["Age", "number", (event) => duration(model.now - event.time_ms / 1000)],
      ["Shard", "wide", shardNumber],
      ["Event", "fill wrap", ({ severity, message }) => (severity === "warning" ? state("warn", message) : message)]),
    rows.at(-1).id > 1 && note("Run ", literal("keyway-cli events"), " to see older events."),
  ];
}

export function crossSlot(model) {
  if (!model.advice.length) return nothing(model, "None detected.");
  const tones = { colocated: "good", moving: "good", advised: "warn" };
  return table(model.advice.map((row) => ({ ...row, identity: row.keys })),
    ["Keys", "clip wrap", (row) => literal(row.keys)],
    ["Per second", "number wide", (row) => amount(row.per_second)],
    ["Average", "number wide", (row) => micros(row.total_us ? row.total_us / row.commands : NaN)],
    ["State", "wide", (row) => state(tones[row.state] ?? "muted", row.state)],
    ["Details", "fill wrap", (row) => [row.reason, row.fix.startsWith("keyway-cli ") && [" To co-locate the keys, use ", literal(row.fix)]]]);
}

function hot(model, rows, name, barClasses) {
  if (!rows.length) return nothing(model, "None detected.");
  return table(rows, name,
    ["Shard", "", (row) => shardMark(row.shard)],
    ["", barClasses, (row) => bar(row.share / rows[0].share, row.shard?.color)],
    ["Share", "number", (row) => percent(row.share)],
    ["Accesses/s", "number", (row) => amount(row.rate)]);
}

export const hotKeys = (model) => hot(model, model.hotKeys,
  ["Key", "fill", (row) => [row.database > 0 && html("small", {}, `db ${row.database} `), literal(row.key)]], "wide");
export const hotSlots = (model) => hot(model, model.hotSlots, ["Slot", "", (row) => row.slot], "fill");

// A script's name replaces its text or digest.
const slowCommand = ({ script, arguments: [name, ...rest] }) => [name, ...(script ? [script, ...rest.slice(1)] : rest)].join(" ");

export function slow(model) {
  if (!model.slow.length) return nothing(model, "The slow log is empty.");
  return table(model.slow,
    ["Command", "fill", (entry) => [entry.isCause && html("b", { class: "warn" }, "Cause: "), literal(slowCommand(entry)),
      entry["blocked-by"] && html("p", { class: "muted wrap" }, `Waited for ${entry["blocked-by"]}`)]],
    ["Client", "sender", ({ client: [address, name] }) => sender(name, address)],
    ["Duration", "number", (entry) => micros(entry.microseconds)],
    ["Execution", "number wide", (entry) => micros(entry["execution-microseconds"] || NaN)],
    ["Node", "number wide", (entry) => micros(entry["node-microseconds"])],
    ["Locks", "number wide", (entry) => micros(entry["lock-microseconds"])],
    ["Hops", "number wide", (entry) => micros(entry["hop-microseconds"])],
    ["Age", "number", (entry) => duration(model.now - entry.timestamp)]);
}

export function locks(model) {
  if (!model.service) return noService(model);
  const { count, first } = model.service.locks;
  if (count === 0) return empty("No active locks.");
  const rows = first.map(([name, kind, holders, waiters, owner]) => ({ name, kind, holders, waiters, owner }));
  return [
    table(rows,
      ["Lock", "fill", (lock) => literal(lock.name)],
      ["Type", "wide", (lock) => lock.kind],
      ["Held by", "clip", (lock) => [literal(lock.owner ?? "–"), lock.holders > 1 && ` +${lock.holders - 1}`]],
      ["Waiters", "number", (lock) => (lock.waiters ? html("b", { class: "warn" }, integer(lock.waiters)) : 0)]),
    note(`${counted(count, "lock")} in total`),
  ];
}

export function proxies(model) {
  const rows = (model.service?.proxies ?? model.reports)
    .map((proxy) => ({ ...proxy, report: model.reports.find(({ id }) => id === proxy.id) }))
    .sort(byAddress);
  if (!rows.length) return empty("No proxies are registered.");
  const processes = model.service?.hosts.flatMap((host) => host.processes) ?? [];
  const health = ({ id, address, report, idle_ms: idle, virtual_ip: virtualIp }) => {
    if (processes.some((process) => process.address === address && process.state === "down")) return state("bad", "unreachable");
    if (model.silentProxies.some((proxy) => proxy.id === id)) return state("bad", "not responding");
    return report || idle >= 0 ? state("good", virtualIp ? "up, virtual IP" : "up") : state("muted", "unknown");
  };
  return table(rows,
    ["Address", "", (row) => [row.address, model.atProxy && row.report && html("small", {}, " (this proxy)")]],
    ["State", "", health],
    ["Version", "fill wide", (row) => html("span", { title: row.version }, row.version)],
    ["Consistency", "wide", (row) => row.report?.consistency ?? "–"],
    ["Workers", "number wide", (row) => row.workers],
    !model.atProxy && ["Clients", "number wide", (row) => integer(row.report?.clients)],
    !model.atProxy && ["Commands/s", "number", (row) => amount(row.report && readHistory([row.report])[0]?.commands)]);
}

export function certificates({ certificates: rows, now }) {
  if (!rows.length) return [];
  const expiry = (field) => ({ [field]: time }) => {
    if (!time) return "–";
    const date = new Date(1000 * time).toISOString().slice(0, 10);
    return [state(expiryTone(time - now), time > now ? duration(time - now) : "expired"), html("small", { class: "wide" }, ` ${date}`)];
  };
  return [
    table(rows,
      ["Process", "wrap", (row) => row.owner],
      ["Server", "", expiry("server")],
      ["Client", "", expiry("client")],
      ["CA", "", expiry("ca")]),
    note("Run ", literal("keyway-cli status"), " to check the Redis nodes and all metadata nodes too."),
  ];
}

export function service(model) {
  if (!model.service) return noService(model);
  const { status } = model.service;
  const leads = status.role === "leader";
  const role = (member) => {
    if (member.id === status.leader) return state("good", "leader");
    if (isAbsent(member)) return state("bad", "unreachable");
    return state(leads || member.id === status.id ? "good" : "", member.voter ? "follower" : "joining");
  };
  const lag = (member) => member.id !== status.id && integer(Math.max(status.applied_index - member.match_index, 0));
  return [
    table(status.members,
      ["ID", "", (member) => member.id],
      ["Address", "fill", (member) => member.address],
      ["Role", "", role],
      leads && ["Entries behind", "number", lag]),
    note(`Term ${status.term}, applied index ${integer(status.applied_index)}, reported by node ${status.id}`),
    status.backup_age_s >= 0 && note(`Last backup: ${duration(status.backup_age_s)} ago`),
    status.backup_age_s < 0 && note("No backup has been recorded"),
    status.backup_log_age_s >= 0 && note(`Backup log: ${duration(status.backup_log_age_s)} behind`),
  ];
}
