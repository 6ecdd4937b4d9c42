/* Moves a reply from one queue to another, element by element, rewriting key names and passing everything else on. */
#include "proxy/request/reply/reply_names.h"

#include <string.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "base/resp/request_parser.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script.h"
#include "lua/rewrite/db_script.h"
#include "lua/rewrite/fenced_call.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

enum { OUT_CHUNK = 4096, HEADER_MAX = 32 };

/* The state of one reply's rewrite. */
struct pass {
    struct kw_worker *worker;
    const struct kw_namespace *ns;
    struct kw_outq *from, to;
    char *name;     /* owned; the last string from take_bulk(), and then `restored` */
    char *restored; /* room for the client's form of that name */
    bool failed;    /* out of memory, or the reply has an unexpected form */
};

void kw_reply_names_mark(struct kw_request *req, unsigned ns) {
    enum kw_name_rule rule = kw_name_rule(req->plan.cmd);
    req->plan.ns = (uint8_t)ns;
    /* One of Keyway's own scripts may return a list of names that must be matched against a pattern. */
    if (kw_name_rule_maps_reply(rule) || (rule == KW_NAMES_SCRIPT && kw_namespace_is_single_slot(kw_namespace_get(ns))))
        req->plan.flags |= KW_REQF_NAMES;
}

/* ---- Moving bytes */

static void put(struct pass *pass, const char *bytes, size_t len) {
    if (!kw_outq_copy_try(&pass->to, pass->worker->pool, bytes, len, OUT_CHUNK)) pass->failed = true;
}

static void move(struct pass *pass, size_t len) {
    const struct kw_seg *head = pass->from->head;
    if (len == 0 || !head) {
        pass->failed = true;
    } else if (len <= head->len && len < KW_REF_MIN) {
        put(pass, head->chunk->data + head->off, len);
        kw_outq_consume(pass->from, pass->worker->pool, len);
    } else if (kw_outq_move_try(&pass->to, pass->from, pass->worker->pool, len)) {
        pass->failed = true;
    }
}

static void move_element(struct pass *pass) {
    move(pass, kw_reply_element_bytes(pass->from));
}

static char next_type(const struct pass *pass) {
    const struct kw_seg *head = pass->from->head;
    return head ? head->chunk->data[head->off] : '\0';
}

/* Moves an array or map header and returns its count. Any other element is moved entirely, and returns -1. */
static long long move_header(struct pass *pass) {
    char line[HEADER_MAX];
    char type = next_type(pass);
    size_t len = kw_outq_peek(pass->from, line, sizeof(line));
    const char *end = memchr(line, '\n', len);
    size_t count = end ? kw_arg_digits(line + 1, end) : SIZE_MAX;
    if ((type != '*' && type != '%' && type != '~') || count == SIZE_MAX) {
        move_element(pass);
        return -1;
    }
    move(pass, (size_t)(end - line) + 1);
    return (long long)count;
}

/* ---- Names */

/* Consumes the next bulk string, which is valid until the next call. Returns NULL data for any other element. */
static struct kw_arg take_bulk(struct pass *pass) {
    size_t len = next_type(pass) == '$' ? kw_reply_element_bytes(pass->from) : 0;
    if (len == 0) return (struct kw_arg){NULL, 0};
    char *text = pass->name = kw_realloc(pass->name, 2 * len);
    pass->restored = text + len;
    kw_outq_peek(pass->from, text, len);
    const char *line_end = memchr(text, '\n', len);
    size_t header = (size_t)(line_end - text) + 1;
    if (text[1] == '-') return (struct kw_arg){NULL, 0};
    kw_outq_consume(pass->from, pass->worker->pool, len);
    return (struct kw_arg){text + header, len - header - 2};
}

static void put_bulk(struct pass *pass, const struct kw_arg *bytes) {
    char header[KW_RESP_HEADER_MAX];
    put(pass, header, kw_str_format_resp_header(header, '$', bytes->len));
    if (bytes->len) put(pass, bytes->data, bytes->len);
    put(pass, "\r\n", 2);
}

static void map_name(struct pass *pass) {
    struct kw_arg stored = take_bulk(pass);
    if (stored.data) {
        struct kw_arg name = kw_namespace_client_name(pass->ns, stored, pass->restored);
        put_bulk(pass, &name);
    } else {
        move_element(pass);
    }
}

/* `script` is the command's first argument, if that is known. */
static void map_error(struct pass *pass, struct kw_arg script) {
    size_t len = kw_reply_element_bytes(pass->from);
    char *text = kw_malloc(len + 1);
    struct kw_str clean = {0}, restored = {0};
    kw_outq_peek(pass->from, text, len);
    kw_namespace_restore_text(pass->ns, text, len, &clean);
    kw_outq_consume(pass->from, pass->worker->pool, len);
    kw_script_restore_error(pass->worker->scripts.cache, script, (struct kw_arg){clean.data, clean.len}, &restored);
    put(pass, restored.data, restored.len);
    kw_str_deinit(&restored);
    kw_str_deinit(&clean);
    kw_free(text);
}

/* XREAD: [[name, entries] ...], or {name: entries ...} in RESP3. */
static void map_streams(struct pass *pass) {
    bool pairs = next_type(pass) == '%';
    long long count = move_header(pass);
    for (long long i = 0; i < count && !pass->failed; i++) {
        if (!pairs && move_header(pass) != 2) {
            pass->failed = true;
            return;
        }
        map_name(pass);
        move_element(pass);
    }
}

static void map_first(struct pass *pass) {
    long long count = move_header(pass);
    if (count > 0) map_name(pass);
    for (long long i = 1; i < count && !pass->failed; i++) move_element(pass);
}

/* ---- KEYS and SCAN: the script returns the client's names, and the proxy matches them */

/* Emits the matching names. They are buffered because the header needs their count. */
static void match_names(struct pass *pass, const struct kw_arg *pattern) {
    long long count = kw_reply_element_take_header(pass->worker, pass->from, '*');
    struct kw_outq before = pass->to;
    size_t left = 0;
    pass->to = (struct kw_outq){0};
    for (long long i = 0; i < count && !pass->failed; i++) {
        struct kw_arg name = take_bulk(pass);
        if (name.data && kw_glob_match(pattern->data, pattern->len, name.data, name.len, false)) {
            put_bulk(pass, &name);
            left++;
        }
        if (!name.data) pass->failed = true;
    }
    struct kw_outq names = pass->to;
    char header[KW_RESP_HEADER_MAX];
    pass->to = before;
    put(pass, header, kw_str_format_resp_header(header, '*', left));
    kw_outq_splice(&pass->to, &names);
}

static void map_database_script(struct pass *pass, const struct kw_arg *argv, size_t count) {
    bool scan = kw_arg_is(&argv[0], "scan"), keys = kw_arg_is(&argv[0], "keys") && count == 2;
    const struct kw_arg *pattern = keys ? &argv[1] : NULL;
    for (size_t i = 2; scan && i + 1 < count; i += 2)
        if (kw_arg_is(&argv[i], "match")) pattern = &argv[i + 1]; /* the last one counts */
    if (scan && pattern) {
        if (move_header(pass) != 2) return;
        move_element(pass);
    }
    if (pattern && !kw_arg_equals(*pattern, "*")) /* only that pattern matches the empty name */
        match_names(pass, pattern);
    else
        move_element(pass);
}

/* ---- Complete replies */

/* Maps the reply to one command. */
static void map_reply(struct pass *pass, const struct kw_command *cmd, const struct kw_arg *argv, size_t count) {
    size_t first = 0;
    enum kw_name_rule rule = cmd ? kw_name_rule(cmd) : KW_NAMES_NONE;
    if (next_type(pass) == '-') {
        map_error(pass, count > 1 ? argv[1] : (struct kw_arg){0});
    } else if (rule == KW_NAMES_FIRST) {
        map_first(pass);
    } else if (rule == KW_NAMES_STREAMS) {
        map_streams(pass);
    } else if (rule == KW_NAMES_SCRIPT && argv && (first = kw_db_script_args_start(argv, count))) {
        map_database_script(pass, argv + first, count - first);
    } else {
        move_element(pass);
    }
}

/* Returns the namespace of the command's first key, or `fallback` if it has none. NULL means no mapping. */
static const struct kw_namespace *namespace_of_command(const struct kw_command *cmd, const struct kw_arg *argv,
                                                       size_t count, const struct kw_namespace *fallback) {
    const struct kw_namespace *ns = fallback;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    if (kw_command_keys(cmd, argv, count, &keys) > 0) {
        const struct kw_arg *key = &argv[keys.pos[0]];
        ns = kw_namespace_get(kw_namespace_number(kw_namespace_database_of(key->data, key->len)));
    }
    kw_command_keys_deinit(&keys);
    return ns;
}

/* Maps the reply to a queued command. Because of SELECT, each one can belong to another database. */
static void map_queued_reply(struct pass *pass, const struct kw_command *cmd, const struct kw_arg *argv, size_t count) {
    const struct kw_namespace *ns = pass->ns;
    bool may_have_names = next_type(pass) == '-' || (cmd && kw_name_rule_maps_reply(kw_name_rule(cmd)));
    if (cmd && may_have_names && ns->database) pass->ns = namespace_of_command(cmd, argv, count, ns);
    if (pass->ns) {
        map_reply(pass, cmd, argv, count);
    } else {
        move_element(pass);
    }
    pass->ns = ns;
}

/* EXEC: an element for each command between MULTI and EXEC. */
static void map_transaction(struct pass *pass, struct kw_arg sent) {
    struct kw_arg *argv = NULL;
    long long count = move_header(pass);
    (void)kw_request_parser_next_argv(&sent, &argv); /* MULTI */
    for (long long i = 0; i < count && !pass->failed; i++) {
        size_t argc = kw_request_parser_next_argv(&sent, &argv);
        size_t first = argc ? kw_fenced_call_args_start(argv, argc) : 0;
        if (first) argc -= first + 1;
        map_queued_reply(pass, argc ? kw_command_resolve(argv + first, argc) : NULL, argv + first, argc);
    }
    kw_free(argv);
}

static void map_all(struct pass *pass, const struct kw_request *req) {
    struct kw_arg *argv = NULL, sent = kw_frame_chunk(&req->frame);
    size_t argc;
    if (req->plan.skipped_replies > 0) {
        map_transaction(pass, sent);
    } else if (kw_name_rule(req->plan.cmd) != KW_NAMES_SCRIPT && kw_name_rule_maps_reply(kw_name_rule(req->plan.cmd))) {
        map_reply(pass, req->plan.cmd, NULL, 0);
    } else if ((argc = kw_request_parser_next_argv(&sent, &argv))) {
        map_reply(pass, kw_command_resolve(argv, argc), argv, argc);
    } else {
        move_element(pass);
    }
    kw_free(argv);
}

/* Replaces the request's reply, which had `before` bytes, with the mapped one. */
static void replace_reply(struct kw_request *req, struct pass *pass, size_t before) {
    kw_outq_clear(&req->reply, pass->worker->pool);
    kw_outq_splice(&req->reply, &pass->to);
    kw_free(pass->name);
    if (req->pipeline) req->pipeline->held_bytes += req->reply.bytes - before;
}

bool kw_reply_names_map(struct kw_worker *worker, struct kw_request *req) {
    if (!req->plan.ns) return true; /* a fenced transaction has the flag in any database */
    size_t before = req->reply.bytes;
    struct pass pass = {.worker = worker, .ns = kw_namespace_get(req->plan.ns), .from = &req->reply};
    map_all(&pass, req);
    replace_reply(req, &pass, before);
    return !pass.failed;
}

void kw_reply_names_map_error(struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->plan.ns);
    size_t before = req->reply.bytes;
    struct pass pass = {.worker = worker, .ns = kw_namespace_get(req->plan.ns), .from = &req->reply};
    if (kw_reply_element_bytes(&req->reply) != before) return;
    map_error(&pass, kw_request_arg(req, 1));
    replace_reply(req, &pass, before);
}

void kw_reply_names_clean(unsigned ns, const struct kw_str *error, struct kw_str *out) {
    if (ns)
        kw_namespace_restore_text(kw_namespace_get(ns), error->data, error->len, out);
    else
        kw_str_append(out, error->data, error->len);
}

/* ---- Databases that span all slots */

/* Returns true if the list may have hidden names: it contains "{db" or "eyw", possibly across segments. */
static bool may_have_hidden_names(const struct kw_outq *names) {
    static const char *const markers[] = {"{db", "eyw"};
    char edge[4];
    size_t kept = 0; /* trailing bytes of the previous segments */
    for (const struct kw_seg *seg = names->head; seg; seg = seg->next) {
        const char *bytes = seg->chunk->data + seg->off;
        size_t more = seg->len < 2 ? seg->len : 2;
        memcpy(edge + kept, bytes, more);
        for (size_t i = 0; i < KW_ARRAY_LEN(markers); i++) {
            if (memmem(bytes, seg->len, markers[i], 3) || memmem(edge, kept + more, markers[i], 3)) return true;
        }
        kept = seg->len < 2 ? kept + more : 2;
        if (seg->len >= 2) {
            memcpy(edge, bytes + seg->len - 2, 2);
        } else if (kept > 2) {
            memmove(edge, edge + kept - 2, 2);
            kept = 2;
        }
    }
    return false;
}

/* Appends the name if it belongs to the database and matches the pattern. */
static bool append_if_visible(struct pass *pass, const struct kw_arg *stored, const struct kw_arg *pattern) {
    bool numbered = pass->ns && pass->ns->spread;
    bool single_database = kw_server_limits(pass->worker->server)->databases <= 1;
    if (!numbered && !single_database && kw_namespace_database_of(stored->data, stored->len)) return false;
    if (kw_namespace_is_reserved(*stored)) return false;
    if (!pass->ns) {
        put_bulk(pass, stored);
        return true;
    }
    struct kw_arg name = kw_namespace_restore(pass->ns, stored->data, stored->len, pass->restored);
    if (pattern && kw_arg_equals(*pattern, "*")) pattern = NULL; /* which also matches the empty name */
    bool shown = name.data && (!pattern || kw_glob_match(pattern->data, pattern->len, name.data, name.len, false));
    if (shown) put_bulk(pass, &name);
    return shown;
}

size_t kw_reply_names_filter_list(struct kw_worker *worker, struct kw_outq *names, size_t count,
                                  const struct kw_reply_names_filter *filter) {
    /* The families may have changed since the command was sent. */
    unsigned database = filter && filter->ns != KW_NAMESPACE_FAMILIES ? filter->ns : 0;
    const struct kw_namespace *ns = kw_namespace_get(kw_namespace_number(database));
    const struct kw_arg *pattern = filter && filter->pattern.data ? &filter->pattern : NULL;
    if (KW_LIKELY(!ns && !kw_namespace_any_spread() && !may_have_hidden_names(names))) return count;
    struct pass pass = {.worker = worker, .ns = ns, .from = names};
    size_t left = 0;
    for (size_t i = 0; i < count && !pass.failed; i++) {
        struct kw_arg name = take_bulk(&pass);
        if (name.data) left += append_if_visible(&pass, &name, pattern);
        if (!name.data) move_element(&pass);
    }
    kw_outq_clear(names, worker->pool);
    kw_outq_splice(names, &pass.to);
    kw_free(pass.name);
    return left;
}
