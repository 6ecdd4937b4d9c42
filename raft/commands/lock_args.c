/* The words of LOCK and SESSION commands. Pure: no connection, no state. */
#include <string.h>

#include "base/base.h"
#include "raft/commands/locks.h"
#include "raft/state/bytes.h"
#include "raft/state/hash.h"

enum {
    OWNER = 1, /* which options a command has */
    PX = 2,
    WAIT = 4,
    SHARED = 8,
    LIMIT = 16,
    SESSION = 32,
    REQ = 64,
    ALL = 128,
    QUEUE_MAX = 16384, /* that wait for one lock */
    REQ_MAX = 128,     /* bytes */
};

#define DAY_MS UINT64_C(86400000)

#define AT(member) offsetof(struct kw_lock_request, member)
/* SESSION is last, because it also describes the first argument of SESSION KEEP and CLOSE. */
static const struct option {
    const char *word;
    unsigned option;
    size_t member; /* where its number goes, if it takes one */
    uint64_t least, most;
} options[] = {
    {"owner", OWNER, 0, 0, 0},
    {"req", REQ, 0, 0, 0},
    {"shared", SHARED, 0, 0, 0},
    {"all", ALL, 0, 0, 0},
    {"px", PX, AT(ttl_ms), 1, 366 * DAY_MS},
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

/* Keeps them sorted: the same locks are the same request, in whatever order they are named. */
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

/* The first word is a name whatever it is; the names end before OWNER. Returns how many there are, 0 after an error. */
static size_t take_names(struct kw_str *out, struct kw_lock_request *request, const struct kw_arg *args, size_t count) {
    size_t at = 0;
    while (at < count && (at == 0 || !kw_arg_is(&args[at], "owner"))) {
        if (!add_name(out, request, &args[at++])) return 0;
    }
    return at;
}

/* ---- options ---- */

static bool take_number(struct kw_str *out, struct kw_lock_request *request, const struct option *row,
                        const struct kw_arg *arg) {
    uint64_t value;
    if (!kw_api_u64(arg, &value) || value < row->least || value > row->most) {
        return KW_API_REJECT(out, "ERR %s must be between %llu and %llu", row->word, (unsigned long long)row->least,
                             (unsigned long long)row->most);
    }
    memcpy((char *)request + row->member, &value, sizeof(value));
    return true;
}

static bool take_text(struct kw_str *out, struct kw_arg *to, const char *what, size_t most, const struct kw_arg *arg) {
    *to = *arg;
    if (arg->len > 0 && arg->len <= most) return true;
    return KW_API_REJECT(out, "ERR the %s must be 1 to %zu bytes long", what, most);
}

/* Returns NULL if the word is not an option. */
static const struct option *find_option(const struct kw_arg *word) {
    for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) {
        if (kw_arg_is(word, options[i].word)) return &options[i];
    }
    return NULL;
}

/* False after an error was written. `value` is the word behind the option. */
static bool take_option(struct kw_str *out, struct kw_api_lock_words *words, const struct option *row,
                        const struct kw_arg *value) {
    switch (row->option) {
    case SHARED: words->request.kind = KW_LOCK_SHARED; return true;
    case ALL: words->request.all = 1; return true;
    case OWNER: return take_text(out, &words->request.owner, "owner", KW_LOCK_OWNER_MAX, value);
    case REQ: return take_text(out, &words->req, "REQ ID", REQ_MAX, value);
    default: return take_number(out, &words->request, row, value);
    }
}

static bool take_options(struct kw_str *out, const struct command *command, const struct kw_arg *args, size_t count,
                         struct kw_api_lock_words *words, unsigned *given) {
    for (size_t at = 0; at < count; at++) {
        const struct option *row = find_option(&args[at]);
        unsigned option = row ? row->option & command->options & ~*given : 0;
        bool alone = option & (SHARED | ALL);
        if (option == 0 || (!alone && at + 1 == count)) return KW_API_REJECT(out, "ERR syntax error");
        *given |= option;
        if (!take_option(out, words, row, alone ? NULL : &args[++at])) return false;
    }
    return true;
}

/* What no option says by itself. */
static bool judge(struct kw_str *out, enum kw_lock_op op, struct kw_lock_request *request, unsigned given) {
    if (commands[op].needed & ~given) return KW_API_REJECT(out, "ERR syntax error");
    if (op != KW_LOCK_ACQUIRE) return true;
    if (!(given & (PX | SESSION)))
        return KW_API_REJECT(out, "ERR LOCK ACQUIRE requires PX <milliseconds> or SESSION <id>");
    if ((given & SHARED) && (given & LIMIT)) return KW_API_REJECT(out, "ERR SHARED and LIMIT cannot be used together");
    if (given & LIMIT) request->kind = KW_LOCK_COUNTING;
    return true;
}

bool kw_api_lock_read(struct kw_str *out, enum kw_lock_op op, const struct kw_arg *args, size_t count,
                      struct kw_api_lock_words *words) {
    const struct command *command = &commands[op];
    size_t used = 0;
    unsigned given = 0;
    *words = (struct kw_api_lock_words){.request = {.op = op}};
    if (op == KW_LOCK_ACQUIRE) words->request.queue_max = QUEUE_MAX;
    if (command->names) {
        used = take_names(out, &words->request, args, count);
        if (used == 0) return false;
    } else if (op != KW_SESSION_OPEN) {
        if (!take_number(out, &words->request, &options[KW_ARRAY_LEN(options) - 1], &args[used++])) return false;
    }
    return take_options(out, command, args + used, count - used, words, &given) &&
           judge(out, op, &words->request, given);
}

void kw_api_lock_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_lock_words *words) {
    const struct kw_lock_request *request = &words->request;
    memset(out, 0, KW_REQUEST_ID_SIZE);
    if (words->req.len == 0) return;
    uint64_t seed = request->op;
    /* Two users that pick the same REQ must get different sessions. */
    if (request->op == KW_SESSION_OPEN && request->user > KW_LOCK_ADMIN) seed ^= request->user;
    if (request->owner.len) seed = kw_hash64(request->owner.data, request->owner.len, seed);
    for (unsigned i = 0; i < request->name_count; i++) {
        seed = kw_hash64(request->names[i].data, request->names[i].len, seed);
    }
    kw_put64(out, kw_hash64(words->req.data, words->req.len, seed) | 1); /* all zero stands for none */
    kw_put64(out + 8, kw_hash64(words->req.data, words->req.len, ~seed));
}
