/*
 * The commands of a simulated node, for the module, the metadata service and its scripts. Every command passes the
 * module's filter. The scripts are the real ones (lua/scripts/failover/), and run in one shared interpreter.
 */
#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>
#include <stdlib.h>
#include <string.h>

#include "base/module_version.h"
#include "cluster/nodes/server_module.h"
#include "sim_events.h"

static bool is(const rm_command *command, int position, const char *word) {
    return position < command->argc && strcmp(command->argv[position].bytes, word) == 0;
}

static unsigned long long number_at(const rm_command *command, int position) {
    return strtoull(command->argv[position].bytes, NULL, 10);
}

/* ---- INFO */

/* printf() would take most of the run time. */
static const char *format_number(long long number, int width) {
    static char text[KW_TOPO_ID_LEN + 1];
    char *end = text + KW_TOPO_ID_LEN, *start = end;
    for (long long rest = llabs(number); rest > 0 || start == end; rest /= 10) *--start = (char)('0' + rest % 10);
    if (number < 0) *--start = '-';
    return width ? memset(text, '0', (size_t)(start - text)) : start;
}

const char *server_decimal(long long number) {
    return format_number(number, 0);
}

const char *server_id(unsigned number) {
    return format_number(number, KW_TOPO_ID_LEN);
}

void server_print_field(struct kw_str *text, const char *prefix, const char *name, const char *value) {
    char line[256];
    char *end = stpcpy(stpcpy(stpcpy(stpcpy(stpcpy(line, prefix), name), ":"), value), "\r\n");
    kw_str_append(text, line, (size_t)(end - line));
}

/* In the order of INFO. */
#define INFO_FIELDS(X)                                                                                                 \
    X(role, node->primary ? "master" : "slave")                                                                        \
    X(master_host, node->primary ? NULL : "10.0.0.1")                                                                  \
    X(master_link_status, node->primary ? NULL : node->linked ? "up" : "down")                                         \
    X(master_sync_in_progress, node->syncing ? "1" : NULL)                                                             \
    X(slave_repl_offset, node->primary ? NULL : server_decimal(node_offset(nth)))                                      \
    X(master_link_down_since_seconds, node->primary || node->linked ? NULL : server_decimal(link_down_s(node)))        \
    X(slave_priority, "100")                                                                                           \
    X(connected_slaves, server_decimal(node_count_replicas(nth)))                                                      \
    X(master_replid, server_id(node_replid(nth)))                                                                      \
    X(master_replid2, server_id(node->replid2))                                                                        \
    X(master_repl_offset, server_decimal(node_offset(nth)))                                                            \
    X(second_repl_offset, server_decimal(node->second_offset))                                                         \
    X(unexpected_error_replies, node->rejected_writes ? server_decimal(node->rejected_writes) : NULL)                  \
    X(aof_current_size, server_decimal(1 + sim.items[node->head].offset))                                              \
    X(aof_base_size, "1")                                                                                              \
    X(aof_rewrite_in_progress, node->unsaved_copy ? "1" : NULL)                                                        \
    X(aof_enabled, "1")                                                                                                \
    X(loading, node->loading ? "1" : NULL)                                                                             \
    X(run_id, server_id(sim.processes[NODE(nth)].run))                                                                 \
    X(server_time_usec, server_decimal((long long)node_clock_ms(nth) * 1000))

static long long link_down_s(const struct node *node) {
    return node->link_down_ms ? (long long)(sim.now_ms - node->link_down_ms) / 1000 : -1;
}

const char *server_info_field(int nth, const char *field) {
    static char calls[32];
    const struct node *node = &sim.nodes[nth];
    size_t size = strlen(field) + 1;
    node_catch_up(nth);
#define RETURN_IF_WANTED(name, value)                                                                                  \
    if (size == sizeof(#name) && memcmp(field, #name, sizeof(#name)) == 0) return value;
    INFO_FIELDS(RETURN_IF_WANTED)
    if (strcmp(field, "cmdstat_client|pause") != 0) return NULL;
    snprintf(calls, sizeof(calls), "calls=%u", node->pauses);
    return calls;
}

/* The module's section is printed only on request, because the module reads the other ones while it prints it. */
static void info(int nth, const rm_command *command, struct kw_str *reply) {
    const struct node *node = &sim.nodes[nth];
    struct kw_str text = {0};
    const char *value;
    node_catch_up(nth);
    kw_str_append_text(&text, "# Server\r\n" KW_MODULE_INFO_LINE "\r\n");
#define PRINT(name, expression)                                                                                        \
    if ((value = (expression))) server_print_field(&text, "", #name, value);
    INFO_FIELDS(PRINT)
    if (is(command, 1, "commandstats"))
        server_print_field(&text, "", "cmdstat_client|pause", server_info_field(nth, "cmdstat_client|pause"));
    kw_str_append_text(&text, "db0:keys=");
    kw_str_append_text(&text, server_decimal(__builtin_popcount(sim.items[node->head].filled)));
    kw_str_append_text(&text, "\r\n");
    if (is(command, command->argc - 1, "keyway")) host_print_info(nth, &text);
    kw_str_resp_bulk(reply, text.data, text.len);
    kw_str_deinit(&text);
}

/* ---- CLUSTER */

static void print_slots(struct kw_str *text, slot_mask slots) {
    for (int first = 0, end; first < SLOTS; first = end + 1) {
        for (end = first; slots >> end & 1;) end++;
        if (end == first + 1) kw_str_printf(text, " %d", first);
        if (end > first + 1) kw_str_printf(text, " %d-%d", first, end - 1);
    }
}

static void print_marks(struct kw_str *text, int nth) {
    const struct node_table *table = &sim.nodes[nth].table;
    const char *peer = sim.nodes[(unsigned)(nth + 1) % sim.nodes_count].id; /* nothing depends on it */
    for (int slot = 0; slot < SLOTS; slot++) {
        if (table->importing >> slot & 1) kw_str_printf(text, " [%d-<-%s]", slot, peer);
    }
}

static void cluster_nodes(int nth, struct kw_str *reply) {
    const struct node_table *table = &sim.nodes[nth].table;
    struct kw_str text = {0};
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        int master = table->masters[i];
        char line[256], *end = stpcpy(stpcpy(line, sim.nodes[i].id), " 10.0.0.1:");
        end = stpcpy(stpcpy(end, server_decimal(7000 + i)), i == nth ? "@17000 myself," : "@17000 ");
        end = master == NONE ? stpcpy(end, "master -") : stpcpy(stpcpy(end, "slave "), sim.nodes[master].id);
        end = stpcpy(stpcpy(end, " 0 0 "), server_decimal((long long)table->epochs[master == NONE ? i : master]));
        end = stpcpy(end, i == nth || bus_is_open(nth, i) ? " connected" : " disconnected");
        kw_str_append(&text, line, (size_t)(end - line));
        print_slots(&text, table_slots(nth, i));
        if (i == nth) print_marks(&text, nth);
        kw_str_append_text(&text, "\n");
    }
    kw_str_resp_bulk(reply, text.data, text.len);
    kw_str_deinit(&text);
}

static void cluster_links(int nth, struct kw_str *reply) {
    struct kw_str links = {0};
    size_t count = 0;
    for (int i = 0; i < 2 * (int)sim.nodes_count; i++) {
        int peer = i / 2;
        if (!(i % 2 ? bus_is_open(nth, peer) : bus_is_open(peer, nth))) continue;
        kw_str_printf(&links, "*6\r\n+direction\r\n+%s\r\n+node\r\n+%s\r\n+create-time\r\n:0\r\n",
                      i % 2 ? "to" : "from", sim.nodes[peer].id);
        count++;
    }
    kw_str_resp_array(reply, count);
    if (count > 0) kw_str_append(reply, links.data, links.len);
    kw_str_deinit(&links);
}

/* This and the next functions return NULL, or an error. */
static const char *change_slots(int nth, const rm_command *command, bool adds) {
    slot_mask slots = (2U << number_at(command, command->argc - 1)) - (1U << number_at(command, 2));
    slot_mask unassigned = table_slots(nth, NONE);
    if (adds && slots & ~unassigned) return "ERR Slot is already busy";
    if (!adds && slots & unassigned) return "ERR Slot is already unassigned";
    sim_trace("  node %d %s slots %#x", nth, adds ? "takes" : "unassigns", slots);
    sim.nodes[nth].table.importing &= ~slots;
    table_assign(nth, slots, adds ? nth : NONE);
    return NULL;
}

static const char *replicate(int nth, int master) {
    const struct node *node = &sim.nodes[nth];
    if (master == nth) return "ERR Can't replicate myself";
    if (node->table.masters[master] != NONE) return "ERR I can only replicate a master, not a replica.";
    if (node->table.masters[nth] == NONE && (table_slots(nth, nth) || sim.items[node->head].filled))
        return "ERR To set a master the node must be empty and without assigned slots.";
    table_follow(nth, master);
    return NULL;
}

/* An election only raises the current epoch, because it gets no votes. */
static const char *failover(int nth, bool takes_over) {
    struct node *node = &sim.nodes[nth];
    int master = node->table.masters[nth];
    bool repeats = node->rule->demoted;
    if (master == NONE) return "ERR You should send CLUSTER FAILOVER to a replica";
    if (repeats && sim.defect == STAYS_DEMOTED) return NULL;
    if (!takes_over) {
        node->table.current_epoch++;
        return NULL;
    }
    node_catch_up(nth);
    if (repeats) check_repeated_takeover(nth, master);
    if (!repeats) check_takeover(nth);
    sim.guarantees[node->shard].disturbed = true;
    (void)table_bump_epoch(nth);
    node->table.masters[nth] = NONE;
    node->serves_ms = node->differs_ms = 0;
    node->was_promoted |= !repeats;
    node_stop_replicating(nth);
    table_assign(nth, table_slots(nth, master), nth);
    bus_broadcast(nth);
    if (!repeats)
        sim.promotions[node->shard] =
            (struct promotion){nth, node_index(sim.op.from), node->head, ++sim.count, sim.op.reason};
    sim_trace("  node %d %s, epoch %llu, offset %u", nth, repeats ? "takes over again" : "is promoted",
              (unsigned long long)node_epoch(nth), sim.items[node->head].offset);
    check_exclusion(nth);
    return NULL;
}

static const char *cluster(int nth, const rm_command *command, struct kw_str *reply) {
    struct node *node = &sim.nodes[nth];
    const char *verb = command->argv[1].bytes;
    if (strncmp(verb, "ADDSLOTS", strlen("ADDSLOTS")) == 0) return change_slots(nth, command, true);
    if (strncmp(verb, "DELSLOTS", strlen("DELSLOTS")) == 0) return change_slots(nth, command, false);
    if (is(command, 1, "REPLICATE")) return replicate(nth, node_index(command->argv[2].bytes));
    if (is(command, 1, "FAILOVER")) return failover(nth, is(command, 2, "TAKEOVER"));
    if (is(command, 1, "NODES")) {
        cluster_nodes(nth, reply);
    } else if (is(command, 1, "LINKS")) {
        cluster_links(nth, reply);
    } else if (is(command, 1, "BUMPEPOCH")) {
        const char *result = table_bump_epoch(nth) ? "BUMPED" : "STILL";
        kw_str_printf(reply, "+%s %llu\r\n", result, (unsigned long long)node_epoch(nth));
    } else if (is(command, 1, "COUNTKEYSINSLOT")) {
        kw_str_resp_int(reply, sim.items[node->head].filled >> number_at(command, 2) & 1);
    } else {
        KW_ASSERT(is(command, 1, "SAVECONFIG") || is(command, 3, "STABLE")); /* the table is always saved */
    }
    return NULL;
}

/* ---- Scripts */

static int script_node;

/* Converts a reply as the server does. TIME is the only command that returns an array. */
static void push_reply(lua_State *lua, const struct kw_str *reply) {
    const char *line = reply->data + 1, *end = strchr(line, '\r');
    char type = reply->data[0];
    if (type == ':') {
        lua_pushnumber(lua, (lua_Number)strtoll(line, NULL, 10));
    } else if (type == '$') {
        lua_pushlstring(lua, end + 2, strtoull(line, NULL, 10));
    } else if (type == '*') {
        lua_newtable(lua);
        for (int i = 1; (end = strchr(end, '+')); i++) {
            lua_pushlstring(lua, end + 1, strcspn(end + 1, "\r"));
            lua_rawseti(lua, -2, i);
            end++;
        }
    } else {
        lua_newtable(lua);
        lua_pushlstring(lua, line, (size_t)(end - line));
        lua_setfield(lua, -2, type == '+' ? "ok" : "err");
    }
}

static int call_from_script(lua_State *lua) {
    const char *argv[ARGUMENTS_MAX];
    struct kw_str reply = {0};
    int argc = lua_gettop(lua);
    KW_ASSERT(argc > 0 && argc <= ARGUMENTS_MAX);
    for (int i = 0; i < argc; i++) argv[i] = lua_tostring(lua, i + 1);
    server_call(script_node, argc, argv, &reply);
    push_reply(lua, &reply);
    kw_str_deinit(&reply);
    return 1;
}

static lua_State *interpreter(void) {
    static const char api[] =
        "local pcall_command, compiled = ..., {}\n"
        "redis = {pcall = pcall_command, set_repl = function() end}\n"
        "function redis.error_reply(text) return {err = text} end\n"
        "function redis.status_reply(text) return {ok = text} end\n"
        "function redis.call(...)\n"
        "  local reply = pcall_command(...)\n"
        "  return type(reply) == 'table' and reply.err and error(reply) or reply\n"
        "end\n"
        "function eval(script, ...)\n"
        "  ARGV, compiled[script] = {...}, compiled[script] or assert(loadstring(script))\n"
        "  local ok, reply = pcall(compiled[script])\n"
        "  if type(reply) == 'table' then return (reply.err and '-' or '+') .. (reply.err or reply.ok) end\n"
        "  assert(ok, reply)\n"
        "  return reply and ':' .. reply or '$-1'\n"
        "end";
    static lua_State *lua;
    if (lua) return lua;
    lua = luaL_newstate();
    luaL_openlibs(lua);
    KW_ASSERT(luaL_loadstring(lua, api) == 0);
    lua_pushcfunction(lua, call_from_script);
    lua_call(lua, 1, 0);
    return lua;
}

/* These scripts never yield. One that raises an error of its own, and not that of a command, has a bug. */
static void eval(int nth, const rm_command *command, struct kw_str *reply) {
    lua_State *lua = interpreter();
    lua_getglobal(lua, "eval");
    lua_pushstring(lua, command->argv[1].bytes);
    for (int i = 3; i < command->argc; i++) lua_pushstring(lua, command->argv[i].bytes);
    script_node = nth;
    sim.nodes[nth].script = LEADER_SCRIPT;
    bool has_failed = lua_pcall(lua, command->argc - 2, 1, 0) != 0;
    sim.nodes[nth].script = NO_SCRIPT;
    kw_str_printf(reply, "%s%s\r\n", has_failed ? "-ERR " : "", lua_tostring(lua, -1));
    sim_trace("  node %d ends a script: %s", nth, lua_tostring(lua, -1));
    if (has_failed) sim_fail("a script has raised an error");
    lua_pop(lua, 1);
}

/* ---- Other commands */

static void config(int nth, const rm_command *command, struct kw_str *reply) {
    struct node *node = &sim.nodes[nth];
    bool is_note = is(command, 2, "replica-announce-ip");
    if (is(command, 1, "GET")) {
        kw_str_resp_array(reply, 2);
        kw_str_resp_text(reply, command->argv[2].bytes);
        kw_str_resp_text(reply, is_note ? node->announced_ip : "");
    } else if (is(command, 1, "RESETSTAT")) {
        node->rejected_writes = node->pauses = 0;
    } else {
        if (is_note) snprintf(node->announced_ip, sizeof(node->announced_ip), "%s", command->argv[3].bytes);
        host_fire(nth, RM_EVENT_CONFIG, 0);
    }
}

/* An ordinary PSYNC succeeds, and leaves the rest to nodes.c. */
static const char *psync(int nth, const rm_command *command) {
    if (!is(command, 3, "FAILOVER")) return NULL;
    if (sim.nodes[nth].primary) return "ERR PSYNC FAILOVER can't be sent to a master.";
    if (number_at(command, 1) != node_replid(nth)) return "ERR PSYNC FAILOVER replid must match my replid.";
    sim_trace("  node %d leaves its history", nth);
    node_stop_replicating(nth);
    return "ERR value is not an integer or out of range";
}

/* The module turns a request for an acknowledgment into "ack" to keep a replica from replying. */
static const char *replconf(int nth, const rm_command *command) {
    bool confirms = is(command, 1, "ACK") && node_serves(nth) && number_at(command, 2) > 0;
    if (confirms && (long long)number_at(command, 2) > host_recorded_offset(nth))
        sim_fail("a primary confirmed a write that its lease file does not record");
    return is(command, 1, "ack") ? "ERR there is no reply" : NULL;
}

/* The mutations change the arguments of KW.LEASE. */
static void run_in_module(int nth, rm_command *command, struct kw_str *reply) {
    char serial[24];
    if (is(command, 1, "GRANT") && sim.defect == IGNORES_SERIAL) {
        int length = snprintf(serial, sizeof(serial), "%llu", (unsigned long long)sim.nodes[nth].rule->serial);
        command->argv[2] = (rm_string){serial, (size_t)length};
    }
    if (is(command, 1, "PREPARE") && sim.defect == IGNORES_PREPARE) command->argv[3] = (rm_string){"0", 1};
    if (is(command, 1, "REVOKE")) sim.guarantees[sim.nodes[nth].shard].disturbed = true;
    uint64_t term = sim.nodes[nth].rule->order.term;
    host_run_command(nth, command, reply);
    if (sim.nodes[nth].rule->order.term != term)
        sim_trace("  node %d obeys %d in term %llu", nth, node_index(sim.nodes[nth].rule->order.primary.bytes),
                  (unsigned long long)sim.nodes[nth].rule->order.term);
    if (is(command, 1, "GRANT") || is(command, 1, "EXTEND")) check_members(sim.nodes[nth].shard);
}

/* Returns an error, or NULL. Without an error or a reply, the command returns OK. */
static const char *execute(int nth, rm_command *command, struct kw_str *reply) {
    struct node *node = &sim.nodes[nth];
    if (is(command, 0, "SET") || is(command, 0, "WAIT")) return NULL; /* nodes.c runs them */
    if (is(command, 0, "CLUSTER")) return cluster(nth, command, reply);
    if (is(command, 0, "PSYNC")) return psync(nth, command);
    if (is(command, 0, "QUIT")) return "ERR the connection is closed";
    if (is(command, 0, "REPLCONF")) return replconf(nth, command);
    if (is(command, 0, "INFO")) {
        info(nth, command, reply);
    } else if (strncmp(command->argv[0].bytes, "KW.", strlen("KW.")) == 0) {
        run_in_module(nth, command, reply);
    } else if (is(command, 0, "EVAL") || is(command, 0, "EVAL_RO")) {
        eval(nth, command, reply);
    } else if (is(command, 0, "TIME")) {
        unsigned long long now_ms = node_clock_ms(nth);
        kw_str_printf(reply, "*2\r\n+%llu\r\n+%llu\r\n", now_ms / 1000, now_ms % 1000 * 1000);
    } else if (is(command, 0, "CONFIG")) {
        config(nth, command, reply);
    } else if (is(command, 0, "FLUSHALL")) {
        if (!node->primary) return "READONLY You can't write against a read only replica.";
        node_flush(nth);
    } else if (is(command, 1, "PAUSE")) {
        node_pause(nth, number_at(command, 2), is(command, 3, "ALL"));
    } else if (is(command, 1, "UNPAUSE")) {
        node_unpause(nth);
    } else if (is(command, 1, "LIST")) {
        kw_str_resp_text(reply, "");
    } else if (is(command, 1, "CLUSTERLINK")) {
        bus_close(nth, node_index(command->argv[4].bytes), is(command, 3, "to"));
    } else {
        KW_ASSERT(is(command, 1, "CHANGE-REPL-ID"));
        node_forget_history(nth);
    }
    return NULL;
}

/* Returns the error with which a busy server rejects a client's command, or NULL. */
static const char *check_busy(int nth, const rm_command *command) {
    const struct node *node = &sim.nodes[nth];
    if (is(command, 0, KW_LEASE_COMMAND) || is(command, 0, "KW.UNLEASED") || is(command, 0, "REPLCONF")) return NULL;
    if (node->script != NO_SCRIPT) return "BUSY Redis is busy running a script.";
    bool is_allowed = is(command, 0, "INFO") || is(command, 0, "CLIENT") || is(command, 0, "CONFIG");
    return node->loading && !is_allowed ? "LOADING Redis is loading the dataset in memory" : NULL;
}

static void run(int nth, int argc, const char **argv, bool is_client, struct kw_str *reply) {
    rm_command command;
    KW_ASSERT(argc > 0 && argc <= ARGUMENTS_MAX && reply->len == 0);
    command.argc = argc;
    for (int i = 0; i < argc; i++) command.argv[i] = (rm_string){argv[i], strlen(argv[i])};
    host_filter(nth, &command);
    const char *error = is_client && node_is_busy(nth) ? check_busy(nth, &command) : NULL;
    if (!error) error = execute(nth, &command, reply);
    if (error) kw_str_printf(reply, "-%s\r\n", error);
    if (reply->len == 0) kw_str_append_text(reply, "+OK\r\n");
}

void server_call(int nth, int argc, const char **argv, struct kw_str *reply) {
    run(nth, argc, argv, false, reply);
}

void server_serve(int nth, int argc, const char **argv, struct kw_str *reply) {
    host_wake(nth);
    if (!kw_starts_with(argv[0], strlen(argv[0]), KW_DEADLINE_TAG)) {
        run(nth, argc, argv, true, reply);
    } else if (node_clock_ms(nth) * 1000 <= strtoull(argv[0] + strlen(KW_DEADLINE_TAG), NULL, 10)) {
        run(nth, argc - 1, argv + 1, true, reply);
    } else {
        kw_str_append_text(reply, "-" KW_TOO_LATE "\r\n");
    }
    host_sleep(nth);
}

bool server_accepts(int nth, bool is_client, const char **argv) {
    static struct kw_str reply;
    int argc = 0;
    while (argv[argc]) argc++;
    kw_str_clear(&reply);
    run(nth, argc, argv, is_client, &reply);
    return reply.data[0] != '-';
}
