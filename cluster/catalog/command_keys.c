/*
 * Extracts the keys of a request. Most commands have keys at fixed positions, so no argument is read. Others use key
 * specs. If those are insufficient (SORT, MIGRATE, a bad numkeys), a per-command extractor decides, as in
 * getKeysFromCommandWithSpecs() in Redis's db.c. If an option introduces a key, the options are parsed in order
 * instead, because an option's value can look like a keyword.
 *
 * Extraction also works on partially received requests: a scan that needs a missing argument sets `incomplete` and
 * stops.
 */
#include <limits.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/catalog/command_internal.h"

enum { SPECS_INVALID = -1000 }; /* the key specs failed; fall back to the extractor */

struct scan {
    const struct kw_arg *argv;
    long argc; /* declared argument count */
    long have; /* arguments that have arrived */
    bool incomplete;
    bool as_server; /* match COMMAND GETKEYS exactly, and use key specs even for simple keys */
    struct kw_key_positions *out;
    struct kw_key_positions *flags; /* may be NULL */
};

void kw_command_keys_init(struct kw_key_positions *keys) {
    keys->pos = keys->inline_pos;
    keys->count = 0;
    keys->cap = KW_ARRAY_LEN(keys->inline_pos);
}

void kw_command_keys_deinit(struct kw_key_positions *keys) {
    if (keys->pos != keys->inline_pos) kw_free(keys->pos);
    keys->pos = NULL;
    keys->count = keys->cap = 0;
}

static bool reserve(struct kw_key_positions *keys, size_t more) {
    size_t need = keys->count + more;
    if (KW_LIKELY(need <= keys->cap)) return true;
    if (need > UINT_MAX / 2) return false;
    size_t cap = keys->cap;
    while (cap < need) cap *= 2;
    unsigned *heap = keys->pos == keys->inline_pos ? NULL : keys->pos;
    unsigned *grown = kw_realloc_try(heap, cap * sizeof(*grown));
    if (!grown) return false;
    if (!heap) memcpy(grown, keys->inline_pos, keys->count * sizeof(*grown));
    keys->pos = grown;
    keys->cap = (unsigned)cap;
    return true;
}

/* ---- Reading arguments. */

static const struct kw_arg *arg_at(struct scan *scan, long i) {
    if (i < scan->have) return &scan->argv[i];
    scan->incomplete = true;
    return NULL;
}

/* Inlined, so that most arguments are rejected by comparing their first letter with a constant. */
__attribute__((always_inline)) static inline bool arg_is(struct scan *scan, long i, const char *option) {
    const struct kw_arg *arg = arg_at(scan, i);
    return arg && arg->data && arg->len && (arg->data[0] | 0x20) == (option[0] | 0x20) && kw_arg_is_option(arg, option);
}

/* Parses a non-negative number like Redis's string2ll(): digits only, no leading zero. Returns -1 on failure. */
static long long parse_strict(const struct kw_arg *arg) {
    if (!arg || !arg->data || arg->len == 0 || arg->len > 18) return -1;
    if (arg->data[0] == '0') return arg->len == 1 ? 0 : -1;
    long long value = 0;
    for (size_t i = 0; i < arg->len; i++) {
        if (arg->data[i] < '0' || arg->data[i] > '9') return -1;
        value = value * 10 + (arg->data[i] - '0');
    }
    return value;
}

/* Parses a number like atoi() (whitespace, sign, digits), but does not need a terminating NUL. */
static long long parse_lenient(const struct kw_arg *arg) {
    if (!arg || !arg->data) return 0;
    const char *at = arg->data, *end = at + arg->len;
    while (at < end && (*at == ' ' || (*at >= '\t' && *at <= '\r'))) at++;
    bool negative = at < end && *at == '-';
    if (at < end && (*at == '-' || *at == '+')) at++;
    long long value = 0;
    for (; at < end && *at >= '0' && *at <= '9'; at++) {
        if (value < INT_MAX) value = value * 10 + (*at - '0');
    }
    return negative ? -value : value;
}

/* ---- Storing keys. These return 0 or KW_ENOMEM, and may set scan->incomplete. */

static int add_range(struct scan *scan, long first, long last, long step, unsigned flags) {
    /* Use 32 bits: a 64-bit division would dominate the cost of this function. */
    unsigned span = (unsigned)(last - first);
    long count = (step == 1 ? span : span / (unsigned)step) + 1L;
    if (first + (count - 1) * step >= scan->have) {
        scan->incomplete = true;
        return 0;
    }
    struct kw_key_positions *out = scan->out;
    if (!reserve(out, (size_t)count)) return KW_ENOMEM;
    if (scan->flags && !reserve(scan->flags, (size_t)count)) return KW_ENOMEM;
    for (long i = 0; i < count; i++) {
        if (scan->flags) scan->flags->pos[scan->flags->count++] = flags;
        out->pos[out->count++] = (unsigned)(first + i * step);
    }
    return 0;
}

static int add_key(struct scan *scan, long pos, unsigned flags) {
    return add_range(scan, pos, pos, 1, flags);
}

static void clear(struct scan *scan) {
    scan->out->count = 0;
    if (scan->flags) scan->flags->count = 0;
}

/* ---- Key specs. */

/* Returns the position of a spec's first key, 0 if its keyword is absent (no keys), or SPECS_INVALID. */
static long spec_begin(struct scan *scan, const struct kw_key_spec *spec) {
    if (spec->begin == KW_BEGIN_INDEX) return spec->begin_at;
    if (spec->begin != KW_BEGIN_KEYWORD) return SPECS_INVALID;
    long start = spec->begin_at > 0 ? spec->begin_at : scan->argc + spec->begin_at;
    long end = spec->begin_at > 0 ? scan->argc - 1 : 1;
    long step = start <= end ? 1 : -1;
    for (long i = start; i != end && i >= 1 && i < scan->argc && !scan->incomplete; i += step) {
        if (arg_is(scan, i, spec->keyword)) return i + 1;
    }
    return 0;
}

/* Adds the keys of one spec. Returns 0, SPECS_INVALID or KW_ENOMEM. */
static int follow_spec(struct scan *scan, const struct kw_key_spec *spec) {
    long first = spec_begin(scan, spec);
    if (first == SPECS_INVALID) return SPECS_INVALID;
    if (scan->incomplete || first == 0) return 0;
    long last, step;
    if (spec->find == KW_FIND_RANGE) {
        step = spec->range.step;
        if (spec->range.last >= 0) {
            last = first + spec->range.last;
        } else if (spec->range.limit == 0) {
            last = scan->argc + spec->range.last;
        } else {
            last = first + (scan->argc - first) / spec->range.limit + spec->range.last;
        }
    } else if (spec->find == KW_FIND_KEYNUM) {
        step = spec->keynum.step;
        if (first + spec->keynum.count_at >= scan->argc) return SPECS_INVALID;
        const struct kw_arg *arg = arg_at(scan, first + spec->keynum.count_at);
        if (!arg) return 0;
        long long count = parse_strict(arg);
        if (count < 0 || count > scan->argc) return SPECS_INVALID;
        first += spec->keynum.first;
        last = first + ((long)count - 1) * step;
    } else {
        return SPECS_INVALID;
    }
    if (last >= scan->argc || last < first) return SPECS_INVALID;
    int err = add_range(scan, first, last, step, spec->flags);
    if (err) return err;
    return spec->flags & KW_KEY_INCOMPLETE ? SPECS_INVALID : 0;
}

/*
 * Returns true if the spec applies. A KW_KEY_NOT_KEY spec describes an argument that has a slot but is not a key, such
 * as a shard channel or a CLUSTERSCAN cursor. Built-in commands handle these arguments separately, but for a learned
 * command the spec is the only source.
 */
static bool spec_applies(const struct kw_command *cmd, unsigned i, bool as_server) {
    return !(cmd->key_specs[i].flags & KW_KEY_NOT_KEY) || (cmd->origin == KW_COMMAND_LEARNED && !as_server);
}

static unsigned count_specs(const struct kw_command *cmd, bool as_server, bool *variable) {
    unsigned count = 0;
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        count += spec_applies(cmd, i, as_server);
        if (cmd->key_specs[i].flags & KW_KEY_VARIABLE_FLAGS) *variable = true;
    }
    return count;
}

static int follow_specs(struct scan *scan, const struct kw_command *cmd) {
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        if (!spec_applies(cmd, i, scan->as_server)) continue;
        int err = follow_spec(scan, &cmd->key_specs[i]);
        if (err) return err;
        if (scan->incomplete) return 0;
    }
    return 0;
}

/* ---- Extractors. They return 0 or KW_ENOMEM, and add no keys if the arguments are malformed. */

/* SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [STORE destination]. The last STORE wins. */
static int extract_sort(struct scan *scan) {
    long store = 0;
    for (long i = 2; i < scan->argc && !scan->incomplete; i++) {
        if (arg_is(scan, i, "limit")) {
            i += 2;
        } else if (arg_is(scan, i, "get") || arg_is(scan, i, "by")) {
            i += 1;
        } else if (i + 1 < scan->argc && arg_is(scan, i, "store")) {
            store = i + 1;
            if (!scan->as_server) i += 1;
        }
    }
    if (scan->incomplete) return 0;
    int err = add_key(scan, 1, KW_KEY_RO | KW_KEY_ACCESS);
    return err || !store ? err : add_key(scan, store, KW_KEY_OW | KW_KEY_UPDATE);
}

/* MIGRATE host port key|"" db timeout [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key ...] */
static int extract_migrate(struct scan *scan) {
    const unsigned flags = KW_KEY_RW | KW_KEY_ACCESS | KW_KEY_DELETE;
    for (long i = 6; i < scan->argc && !scan->incomplete; i++) {
        if (arg_is(scan, i, "keys")) {
            if (scan->argv[3].len > 0 || i + 1 >= scan->argc) return 0; /* a syntax error */
            return add_range(scan, i + 1, scan->argc - 1, 1, flags);
        }
        if (arg_is(scan, i, "auth"))
            i += 1;
        else if (arg_is(scan, i, "auth2"))
            i += 2;
    }
    return scan->incomplete ? 0 : add_key(scan, 3, flags);
}

/* GEORADIUS key longitude latitude radius unit [...] [STORE key] [STOREDIST key]. The last destination wins. */
static int extract_georadius(struct scan *scan) {
    long store = 0;
    for (long i = 5; i + 1 < scan->argc && !scan->incomplete; i++) {
        if (arg_is(scan, i, "store") || arg_is(scan, i, "storedist")) store = ++i;
    }
    if (scan->incomplete) return 0;
    int err = add_key(scan, 1, 0);
    return err || !store ? err : add_key(scan, store, 0);
}

/* XREAD [COUNT n] [BLOCK ms] STREAMS key ... id ..., XREADGROUP GROUP group consumer [...] [NOACK] STREAMS ... */
static int extract_xread(struct scan *scan) {
    for (long i = 1; i < scan->argc && !scan->incomplete; i++) {
        if (arg_is(scan, i, "block") || arg_is(scan, i, "count")) {
            i += 1;
        } else if (arg_is(scan, i, "group")) {
            i += 2;
        } else if (arg_is(scan, i, "streams")) {
            long rest = scan->argc - i - 1;
            return rest == 0 || rest % 2 ? 0 : add_range(scan, i + 1, i + rest / 2, 1, 0);
        } else if (!arg_is(scan, i, "noack")) {
            return 0;
        }
    }
    return 0;
}

/* SET key value [...] [GET]. The options change only the key's flags. */
static int extract_set(struct scan *scan) {
    unsigned flags = KW_KEY_OW | KW_KEY_UPDATE;
    for (long i = 3; scan->flags && i < scan->argc; i++) {
        if (arg_is(scan, i, "get")) flags = KW_KEY_RW | KW_KEY_ACCESS | KW_KEY_UPDATE;
    }
    return add_key(scan, 1, flags);
}

/* BITFIELD key [GET type offset | [OVERFLOW how] SET|INCRBY type offset value] ... Read-only if all are GET. */
static int extract_bitfield(struct scan *scan) {
    unsigned flags = KW_KEY_RO | KW_KEY_ACCESS;
    for (long i = 2; scan->flags && i < scan->argc; i++) {
        long after = scan->argc - i - 1;
        if (after >= 2 && arg_is(scan, i, "get")) {
            i += 2;
        } else if (after >= 1 && arg_is(scan, i, "overflow")) {
            i += 1;
        } else {
            flags = KW_KEY_RW | KW_KEY_ACCESS | KW_KEY_UPDATE;
            break;
        }
    }
    return add_key(scan, 1, flags);
}

/* NAME ... numkeys key ... `store` is the position of a destination, which is added last, or 0. */
static int extract_numkeys(struct scan *scan, long count_at, long store) {
    if (count_at >= scan->argc) return 0;
    long long count = parse_lenient(arg_at(scan, count_at));
    if (scan->incomplete || count < 1 || count > scan->argc - count_at - 1) return 0;
    int err = add_range(scan, count_at + 1, count_at + (long)count, 1, 0);
    return err || !store || scan->incomplete ? err : add_key(scan, store, 0);
}

static int extract(struct scan *scan, enum kw_key_extractor how) {
    switch (how) {
    case KW_EXTRACT_SORT: return extract_sort(scan);
    case KW_EXTRACT_SORT_RO: return add_key(scan, 1, KW_KEY_RO | KW_KEY_ACCESS);
    case KW_EXTRACT_MIGRATE: return extract_migrate(scan);
    case KW_EXTRACT_GEORADIUS: return extract_georadius(scan);
    case KW_EXTRACT_XREAD: return extract_xread(scan);
    case KW_EXTRACT_SET: return extract_set(scan);
    case KW_EXTRACT_BITFIELD: return extract_bitfield(scan);
    case KW_EXTRACT_NUMKEYS_1: return extract_numkeys(scan, 1, 0);
    case KW_EXTRACT_NUMKEYS_2: return extract_numkeys(scan, 2, 0);
    case KW_EXTRACT_STORE_NUMKEYS: return extract_numkeys(scan, 2, 1);
    case KW_EXTRACT_NONE: break;
    }
    return 0;
}

/* ---- Option parsers. They follow the command's syntax exactly, and return the same values as extractors. */

/* The options follow the required arguments. Every destination counts as a key. */
static int parse_georadius(struct scan *scan, const struct kw_command *cmd) {
    int err = add_key(scan, 1, 0);
    for (long i = -cmd->arity; i + 1 < scan->argc && !err && !scan->incomplete; i++) {
        if (arg_is(scan, i, "store") || arg_is(scan, i, "storedist")) err = add_key(scan, ++i, 0);
    }
    return err;
}

/* Only GROUP has values that are not numbers, so options of newer servers need no special case. */
static int parse_xread(struct scan *scan) {
    for (long i = 1; i + 2 < scan->argc && !scan->incomplete; i += arg_is(scan, i, "group") ? 3 : 1) {
        if (arg_is(scan, i, "streams")) return add_range(scan, i + 1, i + (scan->argc - i - 1) / 2, 1, 0);
    }
    return 0;
}

/* ---- Entry points. */

const char *kw_command_keys_sort_pattern(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (cmd->extractor != KW_EXTRACT_SORT && cmd->extractor != KW_EXTRACT_SORT_RO) return NULL;
    for (size_t i = 2; i < argc; i++) {
        const struct kw_arg *option = &argv[i];
        if (kw_arg_is_option(option, "limit")) {
            i += 2;
        } else if (kw_arg_is_option(option, "store")) {
            i++;
        } else if (i + 1 < argc && kw_arg_is_option(option, "get")) {
            return "GET";
        } else if (i + 1 < argc && kw_arg_is_option(option, "by")) {
            i++;
            if (memchr(argv[i].data, '*', argv[i].len)) return "BY";
        }
    }
    return NULL;
}

bool kw_command_keys_possible(const struct kw_command *cmd) {
    bool variable = false;
    return cmd->keys_simple || cmd->extractor != KW_EXTRACT_NONE || count_specs(cmd, true, &variable) > 0 ||
           (cmd->flags & KW_CMD_MOVABLEKEYS) || (cmd->key_spec_count == 0 && cmd->first_key > 0);
}

/* Adds the keys from first_key to last_key, if any. Also used for learned commands without key specs. */
static int simple_keys(struct scan *scan, const struct kw_command *cmd) {
    long last = cmd->last_key < 0 ? scan->argc + cmd->last_key : cmd->last_key;
    if (last < cmd->first_key || last >= scan->argc) return 0;
    return add_range(scan, cmd->first_key, last, cmd->key_step, 0);
}

/* Adds the keys in the server's order. Returns 0 or KW_ENOMEM. May find no keys, or set scan->incomplete. */
static int scan_keys(struct scan *scan, const struct kw_command *cmd) {
    clear(scan);
    if (!scan->as_server) {
        if (cmd->keys_simple) return simple_keys(scan, cmd);
        if (cmd->extractor == KW_EXTRACT_GEORADIUS) return parse_georadius(scan, cmd);
        if (cmd->extractor == KW_EXTRACT_XREAD) return parse_xread(scan);
    }
    bool variable = false;
    /* Variable flags do not affect key positions. A learned command has only its specs. */
    if (count_specs(cmd, scan->as_server, &variable) > 0 && (!variable || cmd->extractor == KW_EXTRACT_NONE)) {
        int err = follow_specs(scan, cmd);
        if (err != SPECS_INVALID) return err;
        if (scan->incomplete) return 0;
        clear(scan);
    }
    if (cmd->extractor == KW_EXTRACT_NONE && !cmd->key_spec_count && cmd->first_key > 0 &&
        !(cmd->flags & KW_CMD_MOVABLEKEYS)) {
        return simple_keys(scan, cmd);
    }
    return extract(scan, (enum kw_key_extractor)cmd->extractor);
}

/* Returns true if the request explicitly declares no keys, like EVAL with numkeys 0. */
static bool declares_none(struct scan *scan, const struct kw_command *cmd) {
    if (!(cmd->flags & KW_CMD_NO_MANDATORY_KEYS) || cmd->key_spec_count != 1) return false;
    const struct kw_key_spec *spec = &cmd->key_specs[0];
    if (spec->begin != KW_BEGIN_INDEX || spec->find != KW_FIND_KEYNUM) return false;
    long at = spec->begin_at + spec->keynum.count_at;
    return at < scan->have && parse_strict(&scan->argv[at]) == 0;
}

static void sort_positions(struct kw_key_positions *keys) {
    for (unsigned i = 1; i < keys->count; i++) {
        if (keys->pos[i - 1] > keys->pos[i]) {
            qsort(keys->pos, keys->count, sizeof(*keys->pos), kw_compare_unsigned);
            return;
        }
    }
}

/* Fills scan->out, or sets scan->incomplete. Returns 0 or an error. */
static int scan_request(struct scan *scan, const struct kw_command *cmd) {
    scan->out->count = 0;
    if (scan->argc < 1 || !kw_command_arity_ok(cmd, (size_t)scan->argc)) return KW_EINVALID;
    int err = scan_keys(scan, cmd);
    if (err || scan->incomplete) {
        scan->out->count = 0;
        return err;
    }
    if (KW_UNLIKELY(scan->out->count == 0) && !declares_none(scan, cmd)) {
        bool variable;
        if (kw_command_keys_possible(cmd) || count_specs(cmd, false, &variable) > 0) return KW_EINVALID;
    }
    if (!cmd->keys_simple) sort_positions(scan->out);
    return 0;
}

int kw_command_keys(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                    struct kw_key_positions *out) {
    if (argc > INT_MAX) return KW_EINVALID;
    struct scan scan = {.argv = argv, .argc = (long)argc, .have = (long)argc, .out = out};
    int err = scan_request(&scan, cmd);
    return err ? err : (int)out->count;
}

int kw_command_keys_early(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, size_t have,
                          struct kw_key_positions *out) {
    out->count = 0;
    if (argc > INT_MAX) return KW_EINVALID;
    KW_ASSERT(have <= argc);
    struct scan scan = {.argv = argv, .argc = (long)argc, .have = (long)have, .out = out};
    int err = scan_request(&scan, cmd);
    return err ? err : !scan.incomplete;
}

int kw_command_keys_as_server(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                              struct kw_key_positions *out, struct kw_key_positions *flags) {
    out->count = 0;
    if (argc > INT_MAX) return KW_EINVALID;
    struct scan scan = {
        .argv = argv, .argc = (long)argc, .have = (long)argc, .as_server = true, .out = out, .flags = flags};
    int err = scan_keys(&scan, cmd);
    return err ? err : (int)out->count;
}
