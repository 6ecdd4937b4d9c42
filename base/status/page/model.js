// Converts status.json to the model that the panels display. Its members are:
//   cluster  shards and nodes, as in KEYWAY SHARDS and KEYWAY NODES
//   service  KEYWAY OVERVIEW; null if the metadata service is unreachable, and missing if it is not used
//   reports  traffic, slow commands and hot keys of this proxy, or of all proxies on a metadata node
import { counted, duration, hue } from "./view.js";

export const SLOTS = 16384;
const ROWS = 10;
const NODE_FIGURES = [
  "memory", "maxmemory", "key_count", "evicted_keys", "server", "version", "cpu_percent", "disk_free", "memory_high", "cpu_high", "disk_low",
];

export const sum = (list, value) => list.reduce((total, item) => total + value(item), 0);
const highest = (list, field) => list.sort((a, b) => b[field] - a[field]).slice(0, ROWS);
export const byAddress = (a, b) => a.address.localeCompare(b.address, "en", { numeric: true });

// A color follows the shard ID, so it is stable too.
function readCluster(cluster, serviceShards, previousNodes) {
  const down = new Set(serviceShards.filter((shard) => shard.down).map((shard) => shard.primary));
  const nodes = cluster.nodes.map((node) => ({ ...node, up: !node.failed && node.reachable !== 0 && !node.loading && !down.has(node.id) }));
  // A node does not report its figures while it runs a script.
  for (const node of nodes.filter(({ up, memory }) => up && memory < 0)) {
    const previous = previousNodes.find(({ id }) => id === node.id) ?? node;
    for (const field of NODE_FIGURES) node[field] = previous[field];
  }
  const shards = cluster.shards
    .sort((a, b) => a.shard - b.shard)
    .map(({ shard, primary, slots }) => (
      { identity: shard, number: shard, color: hue(shard - 1), ranges: slots, primary: nodes.find((node) => node.id === primary) }));
  for (const node of nodes) node.shard = shards.find((shard) => shard.primary.id === (node.primary || node.id));
  const rank = (node) => 2 * (node.shard?.number ?? SLOTS) + (node.role === "replica");
  nodes.sort((a, b) => rank(a) - rank(b) || byAddress(a, b));
  return { nodes, shards, served: sum(shards, ({ primary }) => (primary.up ? primary.slots : 0)) };
}

// Returns points newest first. Rates are summed across proxies. Quantiles cannot be, so the slowest proxy's are used.
export function readHistory(reports) {
  const points = [];
  for (const { history } of reports) {
    [...history.points].reverse().forEach(([commands, errors, p50, p99], i) => {
      if (!points[i]) points[i] = { age: i * history.step, commands: 0, errors: 0 };
      const point = points[i];
      point.commands += commands / history.step;
      point.errors += errors / history.step;
      if (p99 > (point.p99 ?? 0)) Object.assign(point, { p50, p99 });
    });
  }
  return points;
}

// Returns for how many seconds back the reports cover every proxy. A proxy's history is lost when its process exits.
function completeSeconds({ now, service }, reports) {
  const unreported = service.proxies.filter(({ id }) => !reports.some((report) => report.id === id));
  return unreported.length ? 0 : Math.max(now - service.last_proxy_exit_ms / 1000, 0);
}

function readHot(lists, shards) {
  const total = sum(lists, (list) => list[0]?.of ?? 0);
  const merged = new Map();
  for (const row of lists.flat()) {
    const id = `${row.slot} ${row.stored}`;
    const { rate, share } = merged.get(id) ?? { rate: 0, share: 0 };
    const shard = shards.find(({ ranges }) => ranges.some(([first, last]) => first <= row.slot && row.slot <= last));
    merged.set(id, { ...row, identity: id, shard, rate: rate + row.per_second, share: share + row.uses / total });
  }
  return highest([...merged.values()], "share");
}

// The proxies read the same logs, but each knows only its own senders.
function readCulprits(reports) {
  const rows = reports.flatMap((report) => report.culprits).sort((a, b) => a.user.length - b.user.length);
  const users = (id) => new Set(rows.filter((row) => row.id === id && row.user).flatMap((row) => row.user.split(" ")));
  return highest([...new Map(rows.map((row) => [row.id, { ...row, user: [...users(row.id)].join(" ") }])).values()], "execution_us");
}

const HANDSHAKE = /^client(\|(setinfo|setname|info|id|capa|maint_notifications))?$/;

// Client libraries try CLIENT subcommands and RESP3 when they connect, and send a script again after NOSCRIPT.
const isRoutine = ({ code, command }) =>
  ["NOSCRIPT", "NOPROTO"].includes(code) || (["ERR", "NOPERM"].includes(code) && HANDSHAKE.test(command));

// Sums the proxies' counts, and keeps the newest example. Errors that applications notice come first.
function readErrors(reports) {
  const rows = reports.flatMap((report) => report.errors ?? []).sort((a, b) => a.age_ms - b.age_ms);
  return [...Map.groupBy(rows, ({ code, command }) => `${code} ${command}`)]
    .map(([identity, same]) => (
      { ...same[0], identity, routine: isRoutine(same[0]), count: sum(same, (row) => row.count), recent: sum(same, (row) => row.recent) }))
    .sort((a, b) => a.routine - b.routine || b.count - a.count);
}

// A request that has run slowly explains those that have waited for it, although they are newer.
function readSlow({ now }, reports) {
  const blame = (entry) => (now - entry.timestamp < 60 ? entry["execution-microseconds"] : 0);
  return reports
    .flatMap((report) => report.slow.map((entry) => ({ ...entry, identity: `${report.id} ${entry.id}`, isCause: blame(entry) > 0 })))
    .sort((a, b) => blame(b) - blame(a) || b.timestamp - a.timestamp)
    .slice(0, ROWS);
}

// A proxy of an older release reports no rates, and the sum would be too low.
function addShardRates(shards, reports) {
  const isKnown = reports.length > 0 && reports.every((report) => report.shard_rates);
  for (const shard of shards) shard.rate = isKnown ? sum(reports, (report) => report.shard_rates[shard.primary.id] ?? 0) : NaN;
}

const CERTIFICATE_WARNING_S = 14 * 86400; // as in the alert KeywayCertificateExpiring

export function expiryTone(secondsLeft) {
  if (secondsLeft <= 0) return "bad";
  return secondsLeft <= CERTIFICATE_WARNING_S ? "warn" : "good";
}

// Returns the processes that report a certificate, the first to expire first. A time of 0 means that there is none.
function readCertificates({ now, service }, reports) {
  const proxies = [...service?.proxies ?? reports].sort(byAddress).map((proxy) => [`proxy ${proxy.address}`, proxy]);
  const owners = service ? [...proxies, [`metadata node ${service.status.id}`, service.status]] : proxies;
  return owners
    .map(([owner, { server_cert_expires_at: server, client_cert_expires_at: client, ca_cert_expires_at: ca }]) => (
      { owner, server, client, ca, secondsLeft: Math.min(...[server, client, ca].filter(Boolean)) - now }))
    .filter(({ secondsLeft }) => secondsLeft < Infinity)
    .sort((a, b) => a.secondsLeft - b.secondsLeft);
}

// Returns a problem if the first certificate to expire has this severity.
function certificateProblem([first], tone) {
  if (!first || expiryTone(first.secondsLeft) !== tone) return null;
  const when = first.secondsLeft > 0 ? `expires in ${duration(first.secondsLeft)}` : "has expired";
  return [tone, `A TLS certificate of ${first.owner} ${when}. An expired certificate makes new connections fail, so renew it.`];
}

function readMemoryScan(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

// Parses `detail`: name=value fields, from>to:ranges transfers, then remarks. See cluster/migration/op.c.
function readOperation({ kind, step, detail }, nodes) {
  const node = (id) => nodes.find((one) => one.id === id);
  const [head, ...remarks] = detail.split(/ (?:why|waits)=/);
  const fields = Object.fromEntries([...head.matchAll(/(\w+)=(\S+)/g)].map((match) => match.slice(1)));
  const transfers = [...head.matchAll(/(\w+)>(\w+):(\S+)/g)].map(([, from, to, slots]) => ({
    from: node(from),
    to: node(to),
    ranges: [...slots.matchAll(/(\d+)(?:-(\d+))?/g)].map(([, first, last]) => [Number(first), Number(last ?? first)]),
  }));
  if (fields.from) transfers.push({ from: node(fields.from), to: node(fields.to), ranges: [] });
  return { kind, step, fields, transfers, remarks };
}

// The service leaves out its own messages about a replaced primary, because this one covers them.
function failoverProblem({ shard, address, in_sync: inSync }, replaced) {
  const outcome = `The failover of shard ${shard} succeeded: ${address} replaced ${replaced}, which is still down.`;
  const risk = inSync.length ? "" : " The shard has no in-sync replica now, so it cannot fail over again.";
  return [risk ? "bad" : "warn", `${outcome}${risk} Start that node. If it is gone permanently, run \`keyway-cli node remove ${replaced}\`, and add a replica.`];
}

// Only a metadata node hears from all proxies. A registration outlives its proxy by several seconds.
function proxyProblem({ atProxy, service, reports_complete: isComplete, silentProxies }, explained) {
  if (atProxy || !service.status.attached) return null;
  if (!service.proxies.length) return ["bad", "No proxy is registered, so applications cannot connect. Start a proxy."];
  if (!isComplete) return null;
  const addresses = silentProxies.map(({ address }) => address);
  if (addresses.length === service.proxies.length) return ["bad", `No proxy is responding (${listed(addresses)}), so applications probably cannot connect. Start a proxy, or check its network.`];
  const others = addresses.filter((address) => !explained.has(address));
  return others.length > 0 && ["warn", `Proxy not responding: ${listed(others)}. Its clients must use another proxy, and its traffic is missing here.`];
}

const listed = (names) => names.slice(0, 5).join(", ") + (names.length > 5 ? " …" : "");

// Returns a list of [severity, message], most severe first.
function findProblems(model) {
  const { unready, service, nodes, served, advice, reports, certificates } = model;
  const culprit = !service?.status.culprit && highest([...reports], "warning_priority")[0]?.warning;
  const advised = advice.find((row) => row.state === "advised" && row.per_second > 0 && row.fix.startsWith("keyway-cli "));
  const named = (list) => listed(list.map((node) => node.address));
  // A host's notice replaces the messages about its stopped processes, but never the one about unavailable slots.
  const hosts = service?.status.host_notices ?? [];
  const explained = new Set(hosts.flatMap((host) => host.processes).filter(({ state }) => state === "down").map(({ address }) => address));
  const failovers = (service?.shards ?? []).flatMap((shard) =>
    (shard.replaced ?? []).filter((address) => !explained.has(address)).map((address) => failoverProblem(shard, address)));
  for (const address of (service?.shards ?? []).flatMap((shard) => shard.replaced ?? [])) explained.add(address);
  const notices = (state, tone) => hosts.filter((host) => host.state === state).map((host) => [tone, host.notice]);
  const down = nodes.filter((node) => (node.failed || node.reachable === 0) && !node.loading && !explained.has(node.address));
  const absent = service?.status.members.filter((member) => isAbsent(member) && !explained.has(member.address));
  const unlinked = nodes.filter((node) => node.up && node.linked === 0 && !node.shard?.primary.loading);
  const shortage = (flag, problem, fix) => {
    const short = nodes.filter((node) => node[flag]);
    return short.length && ["warn", `${problem} on ${named(short)}. ${fix}`];
  };
  return [
    unready && unready !== "no leader" && ["bad", `Not ready: ${unready}.`],
    service?.status.leader === 0 && ["bad", "The metadata service has no leader, so failover and locks are unavailable. Start a majority of its nodes."],
    nodes.length && served < SLOTS && ["bad", `No working primary for ${counted(SLOTS - served, "slot")}. Run \`keyway-cli doctor\`.`],
    ...notices("down", "bad"),
    ...failovers,
    service && proxyProblem(model, explained),
    ...(service?.status.shard_problems ?? []).map((text) => ["bad", text]),
    ...(service?.status.failed_safety_steps ?? []).map((text) => ["bad", text]),
    ...(service?.status.problems ?? []).map((text) => ["bad", text]),
    certificateProblem(certificates, "bad"),
    ...notices("maintenance", "warn"),
    ...nodes.filter((node) => node.loading).map(({ role, address, loading }) => (
      ["warn", `Redis ${role} ${address} is loading its data (${loading}). Wait for it to finish. Interrupting it starts the load over.`])),
    down.length && ["warn", `Unreachable or failed: ${named(down)}.`],
    unlinked.length && ["warn", `Replication link down: ${named(unlinked)}.`],
    service === null && ["warn", "The metadata service is unreachable. Locks and automatic failover may be unavailable."],
    absent?.length && ["warn", `Metadata node unreachable: ${listed(absent.map(({ id, address }) => `${id} (${address})`))}.`],
    shortage("memory_high", "Memory usage is above two-thirds of `maxmemory`", "Add a shard, or raise the limit."),
    shortage("cpu_high", "CPU usage is above two-thirds of a core", "If this load is typical, add a shard."),
    shortage("disk_low", "Disk space is low", "Free up space, or enlarge the disk."),
    certificateProblem(certificates, "warn"),
    culprit && ["warn", culprit],
    advised && ["warn", `Operations on \`${advised.keys}\` are slow because they span slots. ${advised.reason} Run \`${advised.fix}\`.`],
    ...(service?.status.warnings ?? []).map((text) => ["warn", text]),
    // The other gaps have warnings of their own, or are the choice of an application.
    ...(service?.status.durability_gaps ?? []).filter(({ kind }) => ["no-lease", "max-loss", "old-proxy"].includes(kind)).map(({ text }) => ["warn", text]),
  ].filter(Boolean).sort(([a], [b]) => (b === "bad") - (a === "bad"));
}

// A member's format level is known only while it is connected.
export const isAbsent = (member) => !member.format_level;

// Keeps what concerns the node at `address` and its shard. Returns the model itself if `address` is null.
export function narrowToNode(model, address) {
  if (!address) return model;
  const node = model.nodes.find((one) => one.address === address);
  const ofShard = (rows) => rows?.filter(({ shard }) => node?.shard && (shard?.number ?? shard) === node.shard.number);
  const { service, memoryScan: scan } = model;
  return {
    ...model,
    address,
    node,
    nodes: node && !node.shard ? [node] : ofShard(model.nodes),
    hotKeys: ofShard(model.hotKeys),
    hotSlots: ofShard(model.hotSlots),
    culprits: model.culprits.filter((row) => row.node === address),
    service: service && { ...service, shards: ofShard(service.shards), events: ofShard(service.events) },
    memoryScan: scan && { ...scan, largest_keys: ofShard(scan.largest_keys), slots: ofShard(scan.slots) },
  };
}

export function readModel(status, previous) {
  const reports = status.reports.filter((report) => report?.history);
  const cluster = readCluster(status.cluster, status.service?.shards ?? [], previous?.nodes ?? []);
  addShardRates(cluster.shards, reports);
  const model = {
    ...status,
    ...cluster,
    reports,
    atProxy: status.program === "keyway-proxy",
    history: readHistory(reports),
    completeSeconds: status.program === "keyway-proxy" ? Infinity : completeSeconds(status, reports),
    advice: reports.find((report) => report.advice?.length)?.advice ?? [], // each proxy has the leader's list
    hotKeys: readHot(reports.map((report) => report.hot_keys), cluster.shards),
    hotSlots: readHot(reports.map((report) => report.hot_slots), cluster.shards),
    culprits: readCulprits(reports),
    certificates: readCertificates(status, reports),
    memoryScan: readMemoryScan(status.service?.memory),
    slow: readSlow(status, reports),
    errors: readErrors(reports),
    silentProxies: status.reports_complete ? status.service.proxies.filter(({ id }) => !reports.some((report) => report.id === id)) : [],
    operations: (status.service?.operations ?? []).map((operation) => readOperation(operation, cluster.nodes)),
  };
  return { ...model, unavailable: model.nodes.length ? SLOTS - model.served : 0, problems: findProblems(model) };
}
