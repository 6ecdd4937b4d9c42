/*
 * The table of commands, and what those do that are about any key, or about strings. Errors are in the words of Redis
 * 7.0. What is not in the table is refused.
 */
#include <limits.h>
#include <stdio.h>

#include "base/base.h"
#include "raft/state/emulation/internal.h"

enum { SECOND = 1000, COMMAND_WORK = 2000, WORD_WORK = 100 };

static const char no_integer[] = "ERR value is not an integer or out of range";
const char kw_recipe_overflow[] = "ERR increment or decrement would overflow";
static const char syntax_error[] = "ERR syntax error";

bool kw_recipe_expect(struct kw_recipe_run *run, const struct kw_arg *name, unsigned type,
                      struct kw_recipe_value *value, struct kw_str *out) {
    if (!kw_recipe_get(run, name, value) || value->type == type) return true;
    kw_str_resp_error(out, "WRONGTYPE Operation against a key holding the wrong kind of value");
    return false;
}

bool kw_recipe_int(const struct kw_recipe_call *call, unsigned index, long long *value) {
    if (kw_arg_int(&call->words[index], value)) return true;
    kw_str_resp_error(call->out, "%s", no_integer);
    return false;
}

/* ---- strings ---- */

static void get(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_STRING, &value, call->out)) return;
    if (value.type)
        kw_str_resp_bulk(call->out, value.content.data, value.content.len);
    else
        kw_str_resp_nil(call->out);
}

struct set_options {
    bool if_absent, if_there, keep;
    const struct kw_arg *lease;
    long long unit_ms;
};

static bool read_set_options(struct set_options *options, const struct kw_arg *words, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        bool ms = kw_arg_is(&words[i], "px"), lease = ms || kw_arg_is(&words[i], "ex");
        if (kw_arg_is(&words[i], "nx") && !options->if_there) {
            options->if_absent = true;
        } else if (kw_arg_is(&words[i], "xx") && !options->if_absent) {
            options->if_there = true;
        } else if (kw_arg_is(&words[i], "keepttl") && !options->lease) {
            options->keep = true;
        } else if (lease && !options->lease && !options->keep && i + 1 < count) {
            options->lease = &words[++i];
            options->unit_ms = ms ? 1 : SECOND;
        } else {
            return false;
        }
    }
    return true;
}

/* When a lease that begins now is over. False after an error was written. */
static bool read_lease(const struct kw_recipe_run *run, const struct kw_arg *arg, long long unit_ms,
                       const char *command, uint64_t *deadline_ms, struct kw_str *out) {
    long long lease;
    if (!kw_arg_int(arg, &lease)) {
        kw_str_resp_error(out, "%s", no_integer);
        return false;
    }
    if (lease <= 0 || lease > (LLONG_MAX - (long long)run->now_ms) / unit_ms) {
        kw_str_resp_error(out, "ERR invalid expire time in '%s' command", command);
        return false;
    }
    *deadline_ms = run->now_ms + (uint64_t)(lease * unit_ms);
    return true;
}

static void set(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct set_options options = {0};
    struct kw_recipe_value old, value = {.type = KW_RECIPE_STRING, .content = call->words[2]};
    if (!read_set_options(&options, call->words + 3, call->count - 3)) {
        kw_str_resp_error(call->out, "%s", syntax_error);
        return;
    }
    if (options.lease && !read_lease(run, options.lease, options.unit_ms, "set", &value.deadline_ms, call->out)) return;
    run->blind = !run->scripted;
    bool there = kw_recipe_get(run, &call->words[1], &old);
    if (there ? options.if_absent : options.if_there) {
        kw_str_resp_nil(call->out);
        return;
    }
    if (options.keep) value.deadline_ms = old.deadline_ms;
    run->gives = run->gives || !there;
    kw_recipe_put(run, &call->words[1], &value);
    kw_str_resp_simple(call->out, "OK");
}

static void setnx(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value = {.type = KW_RECIPE_STRING, .content = call->words[2]}, old;
    run->blind = !run->scripted;
    bool there = kw_recipe_get(run, &call->words[1], &old);
    if (!there) kw_recipe_put(run, &call->words[1], &value);
    run->gives = run->gives || !there;
    kw_str_resp_int(call->out, !there);
}

/* INCR and INCRBY. */
static void incr(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value;
    long long number = 0, by = 1;
    char text[24];
    if (call->count > 2 && !kw_recipe_int(call, 2, &by)) return;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_STRING, &value, call->out)) return;
    if (value.type && !kw_arg_int(&value.content, &number)) {
        kw_str_resp_error(call->out, "%s", no_integer);
    } else if (__builtin_add_overflow(number, by, &number)) {
        kw_str_resp_error(call->out, "%s", kw_recipe_overflow);
    } else {
        int len = snprintf(text, sizeof(text), "%lld", number);
        value.type = KW_RECIPE_STRING;
        value.content = (struct kw_arg){text, (size_t)len};
        kw_recipe_put(run, &call->words[1], &value);
        kw_str_resp_int(call->out, number);
    }
}

/* ---- any key ---- */

/* The name of a command as errors show it; what is no letter becomes ?. */
static void lower(char *out, size_t size, const struct kw_arg *word) {
    size_t len = word->len < size ? word->len : size - 1;
    for (size_t i = 0; i < len; i++) {
        char c = (char)(word->data[i] | 0x20);
        out[i] = (char)(c >= 'a' && c <= 'z' ? c : '?');
    }
    out[len] = '\0';
}

static void del(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    long long deleted = 0;
    for (unsigned i = 1; i < call->count; i++) deleted += kw_recipe_delete(run, &call->words[i]);
    run->takes = run->takes || deleted > 0;
    kw_str_resp_int(call->out, deleted);
}

static void exists(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value;
    long long found = 0;
    for (unsigned i = 1; i < call->count; i++) found += kw_recipe_get(run, &call->words[i], &value);
    kw_str_resp_int(call->out, found);
}

static void type(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    static const char *const names[] = {"none", "string", "hash", "zset"};
    struct kw_recipe_value value;
    kw_recipe_get(run, &call->words[1], &value);
    kw_str_resp_simple(call->out, names[value.type]);
}

/* EXPIRE, PEXPIRE and PEXPIREAT. */
static void expire(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    const struct kw_arg *words = call->words;
    long long base_ms = kw_arg_is(&words[0], "pexpireat") ? 0 : (long long)run->now_ms;
    long long unit_ms = kw_arg_is(&words[0], "expire") ? SECOND : 1;
    struct kw_recipe_value value;
    long long time;
    char command[16];
    lower(command, sizeof(command), &words[0]);
    if (!kw_recipe_int(call, 2, &time)) return;
    if (time > (LLONG_MAX - base_ms) / unit_ms || time < LLONG_MIN / unit_ms) {
        kw_str_resp_error(call->out, "ERR invalid expire time in '%s' command", command);
        return;
    }
    bool there = kw_recipe_get(run, &words[1], &value);
    long long deadline = base_ms + time * unit_ms;
    if (there && deadline <= (long long)run->now_ms) {
        kw_recipe_delete(run, &words[1]);
        run->takes = true;
    } else if (there) {
        value.deadline_ms = (uint64_t)deadline;
        kw_recipe_put(run, &words[1], &value);
    }
    kw_str_resp_int(call->out, there);
}

/* TTL and PTTL. -1: the key does not expire; -2: it does not exist. */
static void ttl(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value;
    long long left = kw_recipe_get(run, &call->words[1], &value) ? -1 : -2;
    if (value.deadline_ms) left = (long long)(value.deadline_ms - run->now_ms);
    if (left >= 0 && kw_arg_is(&call->words[0], "ttl")) left = (left + SECOND / 2) / SECOND;
    kw_str_resp_int(call->out, left);
}

/* ---- no key ---- */

static void tell_time(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    kw_str_resp_array(call->out, 2);
    kw_str_resp_count(call->out, run->now_ms / SECOND);
    kw_str_resp_count(call->out, run->now_ms % SECOND * SECOND);
}

/* The message leaves when the command has been carried out. How many get it is not known here. */
static void publish(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    run->changes = true;
    run->message_count++;
    kw_str_resp_bulk(&run->messages, call->words[1].data, call->words[1].len);
    kw_str_resp_bulk(&run->messages, call->words[2].data, call->words[2].len);
    if (run->messages.len > KW_RECIPE_REPLY_MAX)
        kw_recipe_refuse(run, "ERR the command publishes too much data on the lock prefix");
    kw_str_resp_int(call->out, 0);
}

static void select_db(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    long long db;
    if (!kw_recipe_int(call, 1, &db)) return;
    if (db < 0 || db >= KW_RECIPE_DATABASES) {
        kw_str_resp_error(call->out, "ERR DB index is out of range");
    } else {
        run->db = (unsigned)db;
        kw_str_resp_simple(call->out, "OK");
    }
}

/* ---- the table ---- */

enum { IN_SCRIPTS = 1, PLAIN = 2, BOTH = 3 };

static const struct row {
    const char *name;
    int arity; /* of all words; negative: at least so many */
    unsigned where;
    kw_recipe_fn *run;
} rows[] = {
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
    {"time", 1, IN_SCRIPTS, tell_time},
    {"publish", 3, IN_SCRIPTS, publish},
    {"select", 2, IN_SCRIPTS, select_db},
    {"hexists", 3, BOTH, kw_recipe_hexists},
    {"hincrby", 4, BOTH, kw_recipe_hincrby},
    {"zadd", -4, BOTH, kw_recipe_zadd},
    {"zrem", -3, BOTH, kw_recipe_zrem},
    {"zcard", 2, BOTH, kw_recipe_zcard},
    {"zcount", 4, BOTH, kw_recipe_zrange_by_score},
    {"zscore", 3, BOTH, kw_recipe_zscore},
    {"zremrangebyscore", 4, BOTH, kw_recipe_zrange_by_score},
    {"zrevrange", -4, BOTH, kw_recipe_zrevrange},
    {"eval", -3, PLAIN, kw_recipe_eval},
    {"evalsha", -3, PLAIN, kw_recipe_evalsha},
};

static const struct row *find_row(const struct kw_recipe_run *run, const struct kw_arg *word) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if ((rows[i].where & (run->scripted ? IN_SCRIPTS : PLAIN)) && kw_arg_is(word, rows[i].name)) return &rows[i];
    }
    return NULL;
}

static bool arity_holds(int arity, unsigned count) {
    return arity >= 0 ? count == (unsigned)arity : count >= (unsigned)-arity;
}

static void refuse(struct kw_recipe_run *run, const struct kw_arg *word) {
    struct kw_arg prefixes = kw_recipe_prefixes(run);
    char name[32];
    lower(name, sizeof(name), word);
    kw_recipe_refuse(
        run,
        "ERR '%s' is not supported on the lock prefix '%.*s', which accepts only the commands that lock libraries use",
        name, (int)(prefixes.len < 64 ? prefixes.len : 64), prefixes.data);
}

void kw_recipe_perform(struct kw_recipe_run *run, const struct kw_arg *words, unsigned count, struct kw_str *out) {
    const struct row *row = find_row(run, &words[0]);
    size_t work = COMMAND_WORK;
    for (unsigned i = 0; i < count; i++) work += WORD_WORK + words[i].len;
    if (!kw_recipe_charge(run, work)) return;
    if (!row)
        refuse(run, &words[0]);
    else if (arity_holds(row->arity, count))
        row->run(run, &(struct kw_recipe_call){words, count, out});
    else if (run->scripted)
        kw_str_resp_error(out, "ERR Wrong number of args calling Redis command from script");
    else
        kw_str_resp_error(out, "ERR wrong number of arguments for '%s' command", row->name);
}
