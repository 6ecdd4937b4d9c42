/* Parses and validates the arguments of LOCK and SESSION commands. No I/O. */
#include "meta/locks/args.h"

#include <string.h>

#include "cluster/catalog/lock_arguments.h"
#include "meta/api/args.h"
#include "meta/api/reply.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

enum {
    OWNER = 1, /* option flags */
    PX = 2,
    WAIT = 4,
    SHARED = 8,
    LIMIT = 16,
    SESSION = 32,
    REQ = 64,
    ALL = 128,
    QUEUE_MAX = 16384, /* waiters per lock */
    REQ_MAX = 128,     /* bytes */
};

#define DAY_MS UINT64_C(86400000)

#define AT(member) offsetof(struct kw_lock_request, member)
/* SESSION is last, because it also describes the first argument of SESSION KEEP and CLOSE. */
static const struct option {
    const char *name;
    unsigned option;
    size_t member; /* offset of its numeric field, if it has one */
    uint64_t min, max;
} options[] = {
    {"owner", OWNER, 0, 0, 0},
    {"req", REQ, 0, 0, 0},
    {"shared", SHARED, 0, 0, 0},
    {"all", ALL, 0, 0, 0},
    {"px", PX, AT(ttl_ms), 1, 366 * DAY_MS},
    {"ex", PX, AT(ttl_ms), 1, 366 * DAY_MS / 1000},
    {"wait", WAIT, AT(wait_ms), 0, DAY_MS},
    {"limit", LIMIT, AT(limit), 1, 1000000},
    {"session", SESSION, AT(session), 1, UINT64_C(1) << 53},
};
#undef AT

static const struct command {
    unsigned options, needed;
    bool names;
} commands[] = {
    [KW_LOCK_ACQUIRE] = {OWNER | PX | WAIT | SHARED | LIMIT | SESSION | REQ, OWNER, true},
    [KW_LOCK_RENEW] = {OWNER | PX, OWNER | PX, true},
    [KW_LOCK_RELEASE] = {OWNER | ALL | REQ, OWNER, true},
    [KW_LOCK_CANCEL] = {OWNER, OWNER, true},
    [KW_LOCK_FORCE] = {0, 0, true},
    [KW_SESSION_OPEN] = {PX | REQ, PX, false},
    [KW_SESSION_KEEP] = {PX, 0, false},
    [KW_SESSION_CLOSE] = {0, 0, false},
    [KW_LOCK_CHECK] = {OWNER, OWNER, true},
};

/* ---- names ---- */

/* Inserts a name in sorted order, so that the order of the arguments does not affect the request. */
static bool add_name(struct kw_str *out, struct kw_lock_request *request, const struct kw_arg *name) {
    unsigned at = request->name_count;
    if (name->len == 0 || name->len > KW_LOCK_NAME_MAX) {
        return KW_API_REJECT(out, "ERR a lock name must be 1 to %d bytes long", KW_LOCK_NAME_MAX);
    }
    if (at == KW_LOCK_NAMES_MAX) {
        return KW_API_REJECT(out, "ERR a command is limited to %d locks", KW_LOCK_NAMES_MAX);
    }
    for (; at > 0; at--) {
        int order = kw_bytes_compare(request->names[at - 1].data, request->names[at - 1].len, name->data, name->len);
        if (order < 0) break;
        if (order == 0) return KW_API_REJECT(out, "ERR duplicate lock name");
        request->names[at] = request->names[at - 1];
    }
    request->names[at] = *name;
    request->name_count++;
    return true;
}

/* ---- options ---- */

static bool parse_number(struct kw_str *out, struct kw_lock_request *request, const struct option *row,
                         const struct kw_arg *arg) {
    uint64_t value;
    if (!kw_api_args_u64(arg, &value) || value < row->min || value > row->max) {
        return KW_API_REJECT(out, "ERR %s must be between %llu and %llu", row->name, (unsigned long long)row->min,
                             (unsigned long long)row->max);
    }
    if (strcmp(row->name, "ex") == 0) value *= 1000;
    memcpy((char *)request + row->member, &value, sizeof(value));
    return true;
}

static bool parse_text(struct kw_str *out, struct kw_arg *to, const char *label, size_t max_len,
                       const struct kw_arg *arg) {
    *to = *arg;
    if (arg->len > 0 && arg->len <= max_len) return true;
    return KW_API_REJECT(out, "ERR the %s must be 1 to %zu bytes long", label, max_len);
}

/* Returns NULL if the argument is not an option. */
static const struct option *find_option(const struct kw_arg *arg) {
    for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) {
        if (kw_arg_is(arg, options[i].name)) return &options[i];
    }
    return NULL;
}

/* Parses one option, whose argument is `value`. Returns false after writing an error. */
static bool parse_option(struct kw_str *out, struct kw_lock_args *parsed, const struct option *row,
                         const struct kw_arg *value) {
    switch (row->option) {
    case SHARED: parsed->request.kind = KW_LOCK_SHARED; return true;
    case ALL: parsed->request.release_all = 1; return true;
    case OWNER: return parse_text(out, &parsed->request.owner, "owner", KW_LOCK_OWNER_MAX, value);
    case REQ: return parse_text(out, &parsed->req, "REQ ID", REQ_MAX, value);
    default: return parse_number(out, &parsed->request, row, value);
    }
}

static bool parse_options(struct kw_str *out, const struct command *command, const struct kw_arg *args, size_t count,
                          struct kw_lock_args *parsed, unsigned *given) {
    for (size_t at = 0; at < count; at++) {
        const struct option *row = find_option(&args[at]);
        unsigned option = row ? row->option & command->options & ~*given : 0;
        bool is_flag = option & (SHARED | ALL);
        if (option == 0 || (!is_flag && at + 1 == count)) return KW_API_REJECT(out, "ERR syntax error");
        *given |= option;
        if (!is_flag) at++;
        if (!parse_option(out, parsed, row, &args[at])) return false;
    }
    return true;
}

/* Checks for required and conflicting options. */
static bool check_options(struct kw_str *out, enum kw_lock_op op, struct kw_lock_request *request, unsigned given) {
    unsigned missing = commands[op].needed & ~given;
    if (missing) return KW_API_REJECT(out, "ERR syntax error: %s is required", missing & OWNER ? "OWNER" : "PX or EX");
    if (op != KW_LOCK_ACQUIRE) return true;
    if (!(given & (PX | SESSION)))
        return KW_API_REJECT(out, "ERR LOCK ACQUIRE requires PX <milliseconds>, EX <seconds> or SESSION <id>");
    if ((given & SHARED) && (given & LIMIT)) return KW_API_REJECT(out, "ERR SHARED and LIMIT cannot be used together");
    if (given & LIMIT) request->kind = KW_LOCK_COUNTING;
    return true;
}

bool kw_lock_args_parse(struct kw_str *out, enum kw_lock_op op, const struct kw_arg *args, size_t count,
                        struct kw_lock_args *parsed) {
    KW_ASSERT((unsigned)op < KW_ARRAY_LEN(commands));
    const struct command *command = &commands[op];
    size_t used = 0;
    unsigned given = 0;
    *parsed = (struct kw_lock_args){.request = {.op = op}};
    if (op == KW_LOCK_ACQUIRE) parsed->request.queue_max = QUEUE_MAX;
    if (command->names) {
        for (size_t names = kw_lock_count_names(args, count); used < names; used++) {
            if (!add_name(out, &parsed->request, &args[used])) return false;
        }
    } else if (op != KW_SESSION_OPEN) {
        if (!parse_number(out, &parsed->request, &options[KW_ARRAY_LEN(options) - 1], &args[used++])) return false;
    }
    return parse_options(out, command, args + used, count - used, parsed, &given) &&
           check_options(out, op, &parsed->request, given);
}

void kw_lock_args_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_lock_args *parsed) {
    const struct kw_lock_request *request = &parsed->request;
    memset(out, 0, KW_REQUEST_ID_SIZE);
    if (parsed->req.len == 0) return;
    uint64_t seed = request->op;
    /* Two users that pick the same REQ must get different sessions. */
    if (request->op == KW_SESSION_OPEN && request->user > KW_LOCK_ADMIN) seed ^= request->user;
    if (request->owner.len) seed = kw_pages_hash(request->owner.data, request->owner.len, seed);
    for (unsigned i = 0; i < request->name_count; i++) {
        seed = kw_pages_hash(request->names[i].data, request->names[i].len, seed);
    }
    kw_put64(out, kw_pages_hash(parsed->req.data, parsed->req.len, seed) | 1); /* all zeros means no ID */
    kw_put64(out + 8, kw_pages_hash(parsed->req.data, parsed->req.len, ~seed));
}
