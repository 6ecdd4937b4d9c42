/*
 * The command table, and the string and generic key commands. Error messages match Redis 7.0. Commands that are not in
 * the table are rejected.
 */
#include <limits.h>
#include <stdio.h>

#include "meta/locks/prefix/state/emulation_internal.h"

enum { SECOND = 1000, COMMAND_WORK = 2000, ARG_WORK = 100 };

static const char not_an_integer[] = "ERR value is not an integer or out of range";
const char kw_emulation_overflow[] = "ERR increment or decrement would overflow";
static const char syntax_error[] = "ERR syntax error";

bool kw_emulation_command_get_typed(struct kw_emulation_run *run, const struct kw_arg *name, unsigned type,
                                    struct kw_emulation_value *value, struct kw_str *out) {
    if (!kw_emulation_store_get(run, name, value) || value->type == type) return true;
    kw_str_resp_error(out, "WRONGTYPE Operation against a key holding the wrong kind of value");
    return false;
}

bool kw_emulation_command_parse_int(const struct kw_emulation_call *call, unsigned index, long long *value) {
    if (kw_arg_int(&call->argv[index], value)) return true;
    kw_str_resp_error(call->out, "%s", not_an_integer);
    return false;
}

/* ---- strings ---- */

static void get(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_STRING, &value, call->out)) return;
    if (value.type)
        kw_str_resp_bulk(call->out, value.content.data, value.content.len);
    else
        kw_str_resp_nil(call->out);
}

struct set_options {
    bool if_absent, if_exists, keep_ttl;
    const struct kw_arg *lease;
    long long unit_ms;
};

static bool read_set_options(struct set_options *options, const struct kw_arg *argv, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        bool ms = kw_arg_is(&argv[i], "px"), lease = ms || kw_arg_is(&argv[i], "ex");
        if (kw_arg_is(&argv[i], "nx") && !options->if_exists) {
            options->if_absent = true;
        } else if (kw_arg_is(&argv[i], "xx") && !options->if_absent) {
            options->if_exists = true;
        } else if (kw_arg_is(&argv[i], "keepttl") && !options->lease) {
            options->keep_ttl = true;
        } else if (lease && !options->lease && !options->keep_ttl && i + 1 < count) {
            options->lease = &argv[++i];
            options->unit_ms = ms ? 1 : SECOND;
        } else {
            return false;
        }
    }
    return true;
}

/* Converts a TTL argument to a deadline. Returns false after writing an error. */
static bool parse_deadline(const struct kw_emulation_run *run, const struct kw_arg *arg, long long unit_ms,
                           const char *command, uint64_t *deadline_ms, struct kw_str *out) {
    long long lease;
    if (!kw_arg_int(arg, &lease)) {
        kw_str_resp_error(out, "%s", not_an_integer);
        return false;
    }
    if (lease <= 0 || lease > (LLONG_MAX - (long long)run->now_ms) / unit_ms) {
        kw_str_resp_error(out, "ERR invalid expire time in '%s' command", command);
        return false;
    }
    *deadline_ms = run->now_ms + (uint64_t)(lease * unit_ms);
    return true;
}

static void set(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct set_options options = {0};
    struct kw_emulation_value old, value = {.type = KW_EMULATION_STRING, .content = call->argv[2]};
    if (!read_set_options(&options, call->argv + 3, call->argc - 3)) {
        kw_str_resp_error(call->out, "%s", syntax_error);
        return;
    }
    if (options.lease && !parse_deadline(run, options.lease, options.unit_ms, "set", &value.deadline_ms, call->out))
        return;
    run->blind = !run->scripted;
    bool found = kw_emulation_store_get(run, &call->argv[1], &old);
    if (found ? options.if_absent : options.if_exists) {
        kw_str_resp_nil(call->out);
        return;
    }
    if (options.keep_ttl) value.deadline_ms = old.deadline_ms;
    run->acquires = run->acquires || !found;
    kw_emulation_store_put(run, &call->argv[1], &value);
    kw_str_resp_simple(call->out, "OK");
}

static void setnx(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value = {.type = KW_EMULATION_STRING, .content = call->argv[2]}, old;
    run->blind = !run->scripted;
    bool found = kw_emulation_store_get(run, &call->argv[1], &old);
    if (!found) kw_emulation_store_put(run, &call->argv[1], &value);
    run->acquires = run->acquires || !found;
    kw_str_resp_int(call->out, !found);
}

/* INCR and INCRBY. */
static void incr(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value;
    long long number = 0, by = 1;
    char text[24];
    if (call->argc > 2 && !kw_emulation_command_parse_int(call, 2, &by)) return;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_STRING, &value, call->out)) return;
    if (value.type && !kw_arg_int(&value.content, &number)) {
        kw_str_resp_error(call->out, "%s", not_an_integer);
    } else if (__builtin_add_overflow(number, by, &number)) {
        kw_str_resp_error(call->out, "%s", kw_emulation_overflow);
    } else {
        int len = snprintf(text, sizeof(text), "%lld", number);
        value.type = KW_EMULATION_STRING;
        value.content = (struct kw_arg){text, (size_t)len};
        kw_emulation_store_put(run, &call->argv[1], &value);
        kw_str_resp_int(call->out, number);
    }
}

/* ---- generic key commands ---- */

/* Lowercases a command name for error messages. Other characters become '?'. */
static void lower(char *out, size_t size, const struct kw_arg *arg) {
    size_t len = arg->len < size ? arg->len : size - 1;
    for (size_t i = 0; i < len; i++) {
        char c = (char)(arg->data[i] | 0x20);
        out[i] = (char)(c >= 'a' && c <= 'z' ? c : '?');
    }
    out[len] = '\0';
}

static void del(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    long long deleted = 0;
    for (unsigned i = 1; i < call->argc; i++) deleted += kw_emulation_store_delete(run, &call->argv[i]);
    run->releases = run->releases || deleted > 0;
    kw_str_resp_int(call->out, deleted);
}

static void exists(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value;
    long long found = 0;
    for (unsigned i = 1; i < call->argc; i++) found += kw_emulation_store_get(run, &call->argv[i], &value);
    kw_str_resp_int(call->out, found);
}

static void type(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    static const char *const names[] = {"none", "string", "hash", "zset"};
    struct kw_emulation_value value;
    kw_emulation_store_get(run, &call->argv[1], &value);
    kw_str_resp_simple(call->out, names[value.type]);
}

/* EXPIRE, PEXPIRE and PEXPIREAT. */
static void expire(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    const struct kw_arg *argv = call->argv;
    long long base_ms = kw_arg_is(&argv[0], "pexpireat") ? 0 : (long long)run->now_ms;
    long long unit_ms = kw_arg_is(&argv[0], "expire") ? SECOND : 1;
    struct kw_emulation_value value;
    long long time;
    char command[16];
    lower(command, sizeof(command), &argv[0]);
    if (!kw_emulation_command_parse_int(call, 2, &time)) return;
    if (time > (LLONG_MAX - base_ms) / unit_ms || time < LLONG_MIN / unit_ms) {
        kw_str_resp_error(call->out, "ERR invalid expire time in '%s' command", command);
        return;
    }
    bool found = kw_emulation_store_get(run, &argv[1], &value);
    long long deadline = base_ms + time * unit_ms;
    if (found && deadline <= (long long)run->now_ms) {
        kw_emulation_store_delete(run, &argv[1]);
        run->releases = true;
    } else if (found) {
        value.deadline_ms = (uint64_t)deadline;
        kw_emulation_store_put(run, &argv[1], &value);
    }
    kw_str_resp_int(call->out, found);
}

/* TTL and PTTL. -1: the key does not expire; -2: it does not exist. */
static void ttl(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value;
    long long left = kw_emulation_store_get(run, &call->argv[1], &value) ? -1 : -2;
    if (value.deadline_ms) left = (long long)(value.deadline_ms - run->now_ms);
    if (left >= 0 && kw_arg_is(&call->argv[0], "ttl")) left = (left + SECOND / 2) / SECOND;
    kw_str_resp_int(call->out, left);
}

/* ---- keyless commands ---- */

static void time_command(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    kw_str_resp_array(call->out, 2);
    kw_str_resp_count(call->out, run->now_ms / SECOND);
    kw_str_resp_count(call->out, run->now_ms % SECOND * SECOND);
}

/* Queues the message until the command completes. The subscriber count is unknown here, so the reply is 0. */
static void publish(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    run->changes = true;
    run->message_count++;
    kw_str_resp_bulk(&run->messages, call->argv[1].data, call->argv[1].len);
    kw_str_resp_bulk(&run->messages, call->argv[2].data, call->argv[2].len);
    if (run->messages.len > KW_EMULATION_REPLY_MAX)
        kw_emulation_reject(run, "ERR the command publishes too much data on the lock prefix");
    kw_str_resp_int(call->out, 0);
}

static void select_db(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    long long db;
    if (!kw_emulation_command_parse_int(call, 1, &db)) return;
    if (db < 0 || db >= KW_EMULATION_DATABASES) {
        kw_str_resp_error(call->out, "ERR DB index is out of range");
    } else {
        run->db = (unsigned)db;
        kw_str_resp_simple(call->out, "OK");
    }
}

/* ---- command table ---- */

enum { IN_SCRIPTS = 1, PLAIN = 2, BOTH = 3 };

static const struct command_def {
    const char *name;
    int arity; /* includes the name; negative: the minimum */
    unsigned where;
    kw_emulation_fn *run;
} commands[] = {
    {"get", 2, BOTH, get},
    {"set", -3, BOTH, set},
    {"setnx", 3, BOTH, setnx},
    {"incr", 2, BOTH, incr},
    {"incrby", 3, BOTH, incr},
    {"del", -2, BOTH, del},
    {"unlink", -2, BOTH, del},
    {"exists", -2, BOTH, exists},
    {"type", 2, BOTH, type},
    {"expire", 3, BOTH, expire},
    {"pexpire", 3, BOTH, expire},
    {"pexpireat", 3, BOTH, expire},
    {"ttl", 2, BOTH, ttl},
    {"pttl", 2, BOTH, ttl},
    {"time", 1, IN_SCRIPTS, time_command},
    {"publish", 3, IN_SCRIPTS, publish},
    {"select", 2, IN_SCRIPTS, select_db},
    {"hexists", 3, BOTH, kw_emulation_sets_hexists},
    {"hincrby", 4, BOTH, kw_emulation_sets_hincrby},
    {"zadd", -4, BOTH, kw_emulation_sets_zadd},
    {"zrem", -3, BOTH, kw_emulation_sets_zrem},
    {"zcard", 2, BOTH, kw_emulation_sets_zcard},
    {"zcount", 4, BOTH, kw_emulation_sets_zrange_by_score},
    {"zscore", 3, BOTH, kw_emulation_sets_zscore},
    {"zremrangebyscore", 4, BOTH, kw_emulation_sets_zrange_by_score},
    {"zrevrange", -4, BOTH, kw_emulation_sets_zrevrange},
    {"eval", -3, PLAIN, kw_emulation_script_eval},
    {"evalsha", -3, PLAIN, kw_emulation_script_evalsha},
};

static const struct command_def *find_command(const struct kw_emulation_run *run, const struct kw_arg *arg) {
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        if ((commands[i].where & (run->scripted ? IN_SCRIPTS : PLAIN)) && kw_arg_is(arg, commands[i].name))
            return &commands[i];
    }
    return NULL;
}

static bool arity_matches(int arity, unsigned count) {
    return arity >= 0 ? count == (unsigned)arity : count >= (unsigned)-arity;
}

static void reject_unsupported(struct kw_emulation_run *run, const struct kw_arg *arg) {
    struct kw_arg prefixes = kw_meta_state_value(run->state, KW_META_CONFIG, KW_EMULATION_PREFIX_SETTING);
    char name[32];
    lower(name, sizeof(name), arg);
    kw_emulation_reject(
        run,
        "ERR '%s' is not supported on the lock prefix '%.*s', which accepts only the commands that lock libraries use",
        name, (int)(prefixes.len < 64 ? prefixes.len : 64), prefixes.data);
}

void kw_emulation_command_execute(struct kw_emulation_run *run, const struct kw_arg *argv, unsigned count,
                                  struct kw_str *out) {
    const struct command_def *def = find_command(run, &argv[0]);
    size_t work = COMMAND_WORK;
    for (unsigned i = 0; i < count; i++) work += ARG_WORK + argv[i].len;
    if (!kw_emulation_meter_charge(run, work)) return;
    if (!def)
        reject_unsupported(run, &argv[0]);
    else if (arity_matches(def->arity, count))
        def->run(run, &(struct kw_emulation_call){argv, count, out});
    else if (run->scripted)
        kw_str_resp_error(out, "ERR Wrong number of args calling Redis command from script");
    else
        kw_str_resp_error(out, "ERR wrong number of arguments for '%s' command", def->name);
}
