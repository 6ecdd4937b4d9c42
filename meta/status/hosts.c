/*
 * Groups the processes by host, decides which hosts are down, and words their notices. The processes come from the
 * replicated state, so a node that starts or becomes the leader after a host was lost reports the same.
 */
#include "meta/status/hosts.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "cluster/topology/host.h"
#include "meta/api/address.h"
#include "meta/failover/failover.h"
#include "meta/history/state/history.h"
#include "meta/proxies/registry.h"
#include "meta/state/drained_hosts.h"

enum { EVENTS_SEARCHED = 1000 }; /* bounds the search for proxies whose registration has expired */

enum kind { REDIS, METADATA, PROXY, KINDS };
static const char *const kind_names[KINDS] = {"redis", "metadata", "proxy"};

/* From best to worst. */
enum state { UP, LOADING, BUSY, UNKNOWN, DOWN };
static const char *const state_names[] = {"up", "loading", "busy", "unknown", "down"};

struct process {
    struct kw_api_address address;
    enum kind kind;
    enum state state;
    unsigned node;  /* of a Redis node: its index in the map */
    bool times_out; /* of a Redis node: it is down, and its host does not even refuse connections */
};

struct host {
    char name[KW_RAFT_ADDRESS_SIZE];
    struct process *processes; /* owned */
    unsigned count, stopped;
    bool is_down;
    enum kw_drained_by drained_by;
};

struct kw_hosts {
    const struct kw_api *api;
    const struct kw_map *map;
    struct kw_raft_node_stats raft;
    struct host *list; /* owned */
    unsigned count;
    bool *explained; /* owned; by node index */
};

/* ---- grouping */

static struct host *find_host(const struct kw_hosts *hosts, struct kw_arg address) {
    struct kw_arg name = kw_host_of(address);
    for (unsigned i = 0; i < hosts->count; i++) {
        if (kw_arg_equals(name, hosts->list[i].name)) return &hosts->list[i];
    }
    return NULL;
}

static void add_process(struct kw_hosts *hosts, struct process process) {
    struct kw_arg address = kw_arg_of(process.address.text), name = kw_host_of(address);
    struct host *host = find_host(hosts, address);
    if (!host) {
        host = &hosts->list[hosts->count++];
        snprintf(host->name, sizeof(host->name), "%.*s", (int)name.len, name.data);
    }
    /* A proxy that has restarted has two registrations for a while. */
    for (unsigned i = 0; i < host->count && process.kind == PROXY; i++) {
        struct process *other = &host->processes[i];
        if (other->kind != PROXY || !kw_arg_equals(address, other->address.text)) continue;
        if (process.state < other->state) other->state = process.state;
        return;
    }
    host->processes = kw_realloc(host->processes, (host->count + 1) * sizeof(process));
    host->processes[host->count++] = process;
}

static enum state node_state(const struct kw_hosts *hosts, unsigned node) {
    KW_ASSERT(node < hosts->map->node_count);
    const struct kw_probe *probe = kw_failover_node_probe(hosts->api->failover, hosts->map->nodes[node].id);
    if (!probe || probe->health == KW_HEALTH_UNKNOWN) return UNKNOWN;
    if (probe->health == KW_HEALTH_UP) return probe->info_ms && probe->info.loading ? LOADING : UP;
    if (probe->busy) return BUSY;
    return kw_failover_access_is_unavailable(hosts->api->failover, probe->id) ? DOWN : UNKNOWN;
}

static void add_nodes(struct kw_hosts *hosts) {
    for (unsigned i = 0; i < hosts->map->node_count; i++) {
        const struct kw_map_node *node = &hosts->map->nodes[i];
        const struct kw_probe *probe = kw_failover_node_probe(hosts->api->failover, node->id);
        enum state state = node_state(hosts, i);
        bool times_out = state == DOWN && probe->health == KW_HEALTH_UNRESPONSIVE;
        add_process(hosts, (struct process){kw_api_address_of_node(node), REDIS, state, i, times_out});
    }
    for (unsigned i = 0; i < hosts->raft.member_count; i++) {
        const struct kw_raft_node_member *member = &hosts->raft.members[i];
        struct process process = {.kind = METADATA, .state = member->level > 0 ? UP : DOWN};
        process.address = kw_api_address_format(member->peer.address.host, member->peer.address.port);
        add_process(hosts, process);
    }
}

static void add_proxy(struct kw_hosts *hosts, struct kw_arg address, enum state state) {
    struct process process = {.kind = PROXY, .state = state};
    if (address.len >= sizeof(process.address.text)) return;
    memcpy(process.address.text, address.data, address.len);
    add_process(hosts, process);
}

static void add_registered_proxies(struct kw_hosts *hosts) {
    static const enum state states[] = {
        [KW_HEALTH_UNKNOWN] = UNKNOWN, [KW_HEALTH_UP] = UP, [KW_HEALTH_UNRESPONSIVE] = DOWN, [KW_HEALTH_GONE] = DOWN};
    struct kw_pages_table_item item;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(hosts->api, KW_META_PROXIES), &cursor, &item);)
        add_proxy(hosts, kw_api_address_of_proxy(&item), states[kw_proxy_registry_health(hosts->api, &item)]);
}

static unsigned count_stopped(const struct host *host) {
    unsigned count = 0;
    for (unsigned i = 0; i < host->count; i++) count += host->processes[i].state == DOWN;
    return count;
}

static unsigned count_kind(const struct host *host, enum kind kind) {
    unsigned count = 0;
    for (unsigned i = 0; i < host->count; i++) count += host->processes[i].kind == kind;
    return count;
}

/* A registration expires long before an operator arrives. The history still shows that a dead host had a proxy. */
static void add_expired_proxies(struct kw_hosts *hosts) {
    const struct kw_meta_state *state = kw_api_state(hosts->api);
    bool any_dead = false;
    for (unsigned i = 0; i < hosts->count; i++) any_dead |= count_stopped(&hosts->list[i]) == hosts->list[i].count;
    if (!any_dead) return;
    struct kw_event event;
    uint64_t last = kw_history_last_position(state);
    for (uint64_t at = last; last - at < EVENTS_SEARCHED && kw_history_get(state, at, &event); at--) {
        if (event.type != KW_EVENT_PROXY_REMOVED) continue;
        const struct host *host = find_host(hosts, event.subject);
        if (host && count_stopped(host) == host->count) add_proxy(hosts, event.subject, DOWN);
    }
}

static bool is_down(const struct kw_hosts *hosts, const struct host *host) {
    bool times_out = false, has_unknown_proxy = false;
    for (const struct process *process = host->processes; process < host->processes + host->count; process++) {
        bool is_unknown_proxy = process->kind == PROXY && process->state == UNKNOWN;
        if (process->state != DOWN && !is_unknown_proxy) return false;
        has_unknown_proxy |= is_unknown_proxy;
        times_out |= process->times_out;
    }
    if (times_out) return true;
    /* Only the leader hears from the proxies. It soon removes the registration of one that is down. */
    if (has_unknown_proxy && hosts->raft.leader_id != 0) return false;
    return host->stopped > 1; /* one process that has exited is no evidence about its host */
}

static bool is_drained(const struct host *host) {
    return host->drained_by != KW_DRAINED_BY_NONE;
}

static bool has_notice(const struct host *host) {
    return host->is_down || is_drained(host);
}

static int compare_hosts(const void *a, const void *b) {
    return strverscmp(((const struct host *)a)->name, ((const struct host *)b)->name);
}

static int compare_processes(const void *a, const void *b) {
    const struct process *first = a, *second = b;
    if (first->kind != second->kind) return (int)first->kind - (int)second->kind;
    return strverscmp(first->address.text, second->address.text);
}

static void evaluate(struct kw_hosts *hosts, struct host *host) {
    KW_ASSERT(host->count > 0);
    qsort(host->processes, host->count, sizeof(*host->processes), compare_processes);
    host->stopped = count_stopped(host);
    host->is_down = is_down(hosts, host);
    host->drained_by = kw_drained_hosts_cause(kw_api_state(hosts->api), host->name);
    for (const struct process *process = host->processes; process < host->processes + host->count; process++) {
        if (process->kind == REDIS) hosts->explained[process->node] = process->state == DOWN && has_notice(host);
    }
}

struct kw_hosts *kw_hosts_new(const struct kw_api *api) {
    struct kw_hosts *hosts = kw_calloc(1, sizeof(*hosts));
    hosts->api = api;
    hosts->map = kw_api_slot_map(api);
    kw_raft_node_stats(api->raft_node, &hosts->raft);
    size_t capacity =
        hosts->map->node_count + hosts->raft.member_count + kw_pages_table_count(kw_api_table(api, KW_META_PROXIES));
    hosts->list = kw_calloc(capacity + 1, sizeof(*hosts->list));
    hosts->explained = kw_calloc(hosts->map->node_count + 1, sizeof(*hosts->explained));
    add_nodes(hosts);
    add_registered_proxies(hosts);
    add_expired_proxies(hosts);
    KW_ASSERT(hosts->count <= capacity);
    qsort(hosts->list, hosts->count, sizeof(*hosts->list), compare_hosts);
    for (unsigned i = 0; i < hosts->count; i++) evaluate(hosts, &hosts->list[i]);
    return hosts;
}

void kw_hosts_free(struct kw_hosts *hosts) {
    for (unsigned i = 0; i < hosts->count; i++) kw_free(hosts->list[i].processes);
    kw_free(hosts->list);
    kw_free(hosts->explained);
    kw_free(hosts);
}

void kw_hosts_add_explained(struct kw_hosts *hosts, unsigned node) {
    KW_ASSERT(node < hosts->map->node_count);
    hosts->explained[node] = true;
}

bool kw_hosts_explain_node(const struct kw_hosts *hosts, unsigned node) {
    KW_ASSERT(node < hosts->map->node_count);
    return hosts->explained[node];
}

bool kw_hosts_explain_replicas(const struct kw_hosts *hosts, unsigned primary) {
    bool any = false;
    for (unsigned i = 0; i < hosts->map->node_count; i++) {
        if (i == primary || hosts->map->nodes[i].primary_index != (int)primary) continue;
        if (!hosts->explained[i]) return false;
        any = true;
    }
    return any;
}

bool kw_hosts_health(const struct kw_hosts *hosts, unsigned index, struct kw_host_health *out) {
    if (index >= hosts->count) return false;
    const struct host *host = &hosts->list[index];
    *out = (struct kw_host_health){.name = host->name, .has_failed = host->is_down && !is_drained(host)};
    for (unsigned i = 0; i < host->count; i++) out->responds |= host->processes[i].state < UNKNOWN;
    return true;
}

/* ---- notices */

/* Returns the text before item `index` of a list like "a, b and c". */
static const char *separator(unsigned index, unsigned count) {
    if (index == 0) return "";
    return index + 1 < count ? ", " : " and ";
}

/* Appends a list like "2 Redis nodes and 1 proxy". */
static void describe_stopped(const struct host *host, struct kw_str *out) {
    static const char *const nouns[KINDS][2] = {
        {"Redis node", "Redis nodes"}, {"metadata node", "metadata nodes"}, {"proxy", "proxies"}};
    unsigned counts[KINDS] = {0}, kinds = 0, listed = 0;
    for (const struct process *process = host->processes; process < host->processes + host->count; process++) {
        if (process->state != DOWN && !host->is_down) continue;
        if (counts[process->kind]++ == 0) kinds++;
    }
    for (enum kind kind = 0; kind < KINDS; kind++) {
        if (counts[kind] == 0) continue;
        kw_str_printf(out, "%s%u %s", separator(listed++, kinds), counts[kind], nouns[kind][counts[kind] > 1]);
    }
}

enum impact { UNAVAILABLE, UNPROTECTED, REDUCED, MIGRATION_BLOCKED, IMPACTS };

/* Returns true if the loss of this Redis node has that impact on its shard. */
static bool has_impact(const struct kw_hosts *hosts, const struct kw_map_node *node, enum impact impact) {
    if (!kw_map_owns_slots(hosts->map, node->primary_index)) return false;
    unsigned primary = (unsigned)node->primary_index;
    if (impact == MIGRATION_BLOCKED) return node->replaced;
    if (kw_failover_access_is_outage(hosts->api->failover, hosts->map->nodes[primary].id)) return impact == UNAVAILABLE;
    return impact == (kw_hosts_explain_replicas(hosts, primary) ? UNPROTECTED : REDUCED);
}

/* Inserts `id` into an ascending list, unless it is already there. Returns the new length. */
static unsigned insert_id(unsigned *ids, unsigned count, unsigned id) {
    unsigned at = 0;
    while (at < count && ids[at] < id) at++;
    if (at < count && ids[at] == id) return count;
    memmove(ids + at + 1, ids + at, (count - at) * sizeof(*ids));
    ids[at] = id;
    return count + 1;
}

static void describe_shards(const struct kw_hosts *hosts, const struct host *host, const unsigned *shard_ids,
                            struct kw_str *out) {
    static const char *const texts[IMPACTS][2] = {
        [UNAVAILABLE] = {"is DOWN", "are DOWN"},
        [UNPROTECTED] = {"is available, but has no replica left to fail over to",
                         "are available, but have no replica left to fail over to"},
        [REDUCED] = {"is available, with fewer replicas", "are available, with fewer replicas"},
        [MIGRATION_BLOCKED] = {"cannot migrate slots until its former primary rejoins",
                               "cannot migrate slots until their former primaries rejoin"},
    };
    unsigned *ids = kw_calloc(host->count, sizeof(*ids));
    for (enum impact impact = 0; impact < IMPACTS; impact++) {
        unsigned count = 0;
        for (const struct process *process = host->processes; process < host->processes + host->count; process++) {
            if (process->kind != REDIS || process->state != DOWN) continue;
            if (has_impact(hosts, &hosts->map->nodes[process->node], impact))
                count = insert_id(ids, count, shard_ids[process->node]);
        }
        if (count == 0) continue;
        kw_str_append_text(out, count > 1 ? " Shards " : " Shard ");
        for (unsigned i = 0; i < count; i++) kw_str_printf(out, "%s%u", separator(i, count), ids[i]);
        kw_str_printf(out, " %s.", texts[impact][count > 1]);
    }
    kw_free(ids);
}

static void describe_quorum(const struct kw_hosts *hosts, const struct host *host, struct kw_str *out) {
    unsigned voters = 0, connected = 0;
    bool is_affected = false;
    for (unsigned i = 0; i < hosts->raft.member_count; i++) {
        const struct kw_raft_node_member *member = &hosts->raft.members[i];
        if (!member->voter) continue;
        voters++;
        connected += member->level > 0;
        is_affected |= member->level == 0 && strcmp(member->peer.address.host, host->name) == 0;
    }
    if (!is_affected) return;
    unsigned majority = voters / 2 + 1;
    kw_str_printf(out, " The metadata service has %u of %u nodes", connected, voters);
    if (connected < majority) kw_str_append_text(out, ", which is too few for failover and locks");
    if (connected == majority) kw_str_append_text(out, ", and cannot lose another");
    kw_str_append_text(out, ".");
}

/* A drain may have been interrupted or forced, and a later failover may bring a primary back. */
static bool serves_slots(const struct kw_hosts *hosts, const struct host *host) {
    for (const struct process *process = host->processes; process < host->processes + host->count; process++) {
        if (process->kind != REDIS || process->state == DOWN) continue;
        if (kw_map_owns_slots(hosts->map, (int)process->node)) return true;
    }
    return false;
}

static void describe_host(const struct kw_hosts *hosts, const struct host *host, const unsigned *shard_ids,
                          struct kw_str *out) {
    kw_str_printf(out, "Host %s is %s%s.", host->name, host->is_down ? "down" : "drained",
                  is_drained(host) ? " for planned maintenance" : "");
    if (host->stopped > 0) {
        kw_str_append_text(out, host->is_down ? " It ran " : " Not running: ");
        describe_stopped(host, out);
        kw_str_append_text(out, ".");
    }
    describe_shards(hosts, host, shard_ids, out);
    describe_quorum(hosts, host, out);
    if (host->drained_by == KW_DRAINED_BY_SHUTDOWN) {
        kw_str_printf(out,
                      " Its shutdown drained it, and it resumes when it has booted. If it stays off, start it. If it "
                      "stays drained, run `keyway-cli host resume %s`.",
                      host->name);
    } else if (is_drained(host)) {
        if (serves_slots(hosts, host))
            kw_str_printf(out, " It still has a primary, so run `keyway-cli host drain %s` before you stop it.",
                          host->name);
        kw_str_printf(out, " When the maintenance is done, run `keyway-cli host resume %s`.", host->name);
    } else {
        kw_str_append_text(out, " Start the host and its services, or check its network. If it is permanently lost, "
                                "replace its nodes.");
    }
}

/* ---- output */

static const char *host_state_name(const struct host *host) {
    if (is_drained(host)) return "maintenance";
    if (host->is_down) return "down";
    if (host->stopped > 0) return "degraded";
    for (unsigned i = 0; i < host->count; i++) {
        if (host->processes[i].state != UNKNOWN) return "up";
    }
    return "unknown";
}

static void write_process(const struct kw_hosts *hosts, const struct process *process, const unsigned *shard_ids,
                          struct kw_api_call *call) {
    const char *role = kind_names[process->kind];
    if (process->kind == REDIS) role = hosts->map->nodes[process->node].primary ? "primary" : "replica";
    kw_str_resp_map(call->out, call->resp, 4);
    kw_str_resp_named_text(call->out, "role", role);
    kw_str_resp_named_text(call->out, "address", process->address.text);
    kw_str_resp_named_int(call->out, "shard", process->kind == REDIS ? shard_ids[process->node] : 0);
    kw_str_resp_named_text(call->out, "state", state_names[process->state]);
}

static void write_hosts(const struct kw_hosts *hosts, bool only_notices, struct kw_api_call *call) {
    unsigned *shard_ids = kw_history_map_shard_ids(kw_api_state(hosts->api)), count = 0;
    for (unsigned i = 0; i < hosts->count; i++) count += !only_notices || has_notice(&hosts->list[i]);
    kw_str_resp_array(call->out, count);
    for (const struct host *host = hosts->list; host < hosts->list + hosts->count; host++) {
        if (only_notices && !has_notice(host)) continue;
        struct kw_str notice = {0};
        if (has_notice(host)) describe_host(hosts, host, shard_ids, &notice);
        kw_str_resp_map(call->out, call->resp, 5);
        kw_str_resp_named_text(call->out, "host", host->name);
        kw_str_resp_named_text(call->out, "state", host_state_name(host));
        kw_str_resp_named_int(call->out, "processes_down", host->stopped);
        kw_str_resp_named_text(call->out, "notice", notice.len ? notice.data : "");
        kw_str_resp_text(call->out, "processes");
        kw_str_resp_array(call->out, host->count);
        for (unsigned i = 0; i < host->count; i++) write_process(hosts, &host->processes[i], shard_ids, call);
        kw_str_deinit(&notice);
    }
    kw_free(shard_ids);
}

void kw_hosts_write_notices(const struct kw_hosts *hosts, struct kw_api_call *call) {
    write_hosts(hosts, true, call);
}

void kw_hosts_reply(struct kw_api_call *call) {
    struct kw_hosts *hosts = kw_hosts_new(call->api);
    write_hosts(hosts, false, call);
    kw_hosts_free(hosts);
}

/* The label is not "host", which scrape configurations often set for the target. */
void kw_hosts_write_metrics(const struct kw_hosts *hosts, struct kw_exposition *e) {
    kw_exposition_family(e, "keyway_meta_host_down", KW_GAUGE, "1 if no process on the host responds, otherwise 0.");
    for (unsigned i = 0; i < hosts->count; i++) {
        kw_exposition_label(e, "host_address", hosts->list[i].name);
        kw_exposition_value(e, hosts->list[i].is_down);
    }
    kw_exposition_family(e, "keyway_meta_host_drained", KW_GAUGE,
                         "1 if the host is drained for maintenance, otherwise 0.");
    for (unsigned i = 0; i < hosts->count; i++) {
        kw_exposition_label(e, "host_address", hosts->list[i].name);
        kw_exposition_value(e, is_drained(&hosts->list[i]));
    }
    kw_exposition_family(e, "keyway_meta_host_processes", KW_GAUGE, "Processes on the host, in any state.");
    for (unsigned i = 0; i < hosts->count; i++) {
        for (enum kind kind = 0; kind < KINDS; kind++) {
            kw_exposition_label(e, "host_address", hosts->list[i].name);
            kw_exposition_label(e, "kind", kind_names[kind]);
            kw_exposition_value(e, count_kind(&hosts->list[i], kind));
        }
    }
}
