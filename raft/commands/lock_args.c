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

/* Options with a number, and its bounds. */
static const struct number {
    const char *word;
    unsigned option;
    size_t member;
    uint64_t least, most;
} numbers[] = {
    {"px", PX, offsetof(struct kw_lock_request, ttl_ms), 1, 366 * DAY_MS},
    {"wait", WAIT, offsetof(struct kw_lock_request, wait_ms), 0, DAY_MS},
    {"limit", LIMIT, offsetof(struct kw_lock_request, limit), 1, 1000000},
    {"session", SESSION, offsetof(struct kw_lock_request, session), 1, UINT64_C(1) << 53},
};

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

static int compare(const struct kw_arg *a, const struct kw_arg *b) {
    int order = memcmp(a->data, b->data, a->len < b->len ? a->len : b->len);
    return order ? order : (a->len > b->len) - (a->len < b->len);
}

/* Keeps them sorted: the same locks are the same request, in whatever order they are named. */
static bool add_name(struct kw_str *out, struct kw_lock_request *request, const struct kw_arg *name) {
    unsigned at = request->name_count;
    if (name->len == 0 || name->len > KW_LOCK_NAME_MAX) {
        return KW_API_REJECT(out, "ERR a lock name must be 1 to %d bytes long", KW_LOCK_NAME_MAX);
    }
    if (at == KW_LOCK_NAMES_MAX) {
        return KW_API_REJECT(out, "ERR a command is limited to %d locks", KW_LOCK_NAMES_MAX);
    }
    for (; at > 0 && compare(&request->names[at - 1], name) >= 0; at--) {
        if (compare(&request->names[at - 1], name) == 0) return KW_API_REJECT(out, "ERR duplicate lock name");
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

static bool take_number(struct kw_str *out, struct kw_lock_request *request, const struct number *row,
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

/* The option that a word is, 0 for none. */
static unsigned option_of(const struct kw_arg *word) {
    static const struct {
        const char *word;
        unsigned option;
    } others[] = {{"owner", OWNER}, {"req", REQ}, {"shared", SHARED}, {"all", ALL}};
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) {
        if (kw_arg_is(word, others[i].word)) return others[i].option;
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        if (kw_arg_is(word, numbers[i].word)) return numbers[i].option;
    }
    return 0;
}

/* False after an error was written. `value` is the word behind the option. */
static bool take_option(struct kw_str *out, struct kw_api_lock_words *words, unsigned option,
                        const struct kw_arg *value) {
    switch (option) {
    case SHARED: words->request.kind = KW_LOCK_SHARED; return true;
    case ALL: words->request.all = 1; return true;
    case OWNER: return take_text(out, &words->request.owner, "owner", KW_LOCK_OWNER_MAX, value);
    case REQ: return take_text(out, &words->req, "REQ ID", REQ_MAX, value);
    default: break;
    }
    const struct number *row = numbers;
    while (row->option != option) row++;
    return take_number(out, &words->request, row, value);
}

static bool take_options(struct kw_str *out, const struct command *command, const struct kw_arg *args, size_t count,
                         struct kw_api_lock_words *words, unsigned *given) {
    for (size_t at = 0; at < count; at++) {
        unsigned option = option_of(&args[at]) & command->options & ~*given;
        bool alone = option & (SHARED | ALL);
        if (option == 0 || (!alone && at + 1 == count)) return KW_API_REJECT(out, "ERR syntax error");
        *given |= option;
        if (!take_option(out, words, option, alone ? NULL : &args[++at])) return false;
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
        if (!take_number(out, &words->request, &numbers[KW_ARRAY_LEN(numbers) - 1], &args[used++])) return false;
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
