/*
 * See registry.h. Each question to the metadata service is an ask, for which any number of sessions may wait. Its
 * answer comes in any case: the client of the service gives up in time (raft/client/leader_client.h).
 *
 * A flush may overtake a text on its way to the service. Such a text is deleted there as soon as its write is answered,
 * and until then this proxy does not say that it has forgotten all (proxy/meta/flush.h).
 */
#include "proxy/scripting/registry.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/reader.h"
#include "cluster/acl/user.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "lua/library/library.h"
#include "lua/registry/calls.h"
#include "lua/registry/functions.h"
#include "lua/registry/scripts.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/analysis.h"
#include "proxy/core/leader.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/database.h"
#include "proxy/keyspace/family.h"
#include "proxy/session/call.h"
#include "proxy/txn/multi.h"
#include "proxy/upstream/upstream.h"

enum {
    FETCH_MS = 500,
    STORE_MS = 1000,
    FLUSH_MS = 3000,
    REPORT_MS = 5000,
    ABSENT_US = 100 * 1000, /* how long "there is no such text" is believed */
    DOWN_US = 1000 * 1000,  /* the same after no answer */
    REPORT_US = 30 * 1000 * 1000,
    REPORT_MAX = 1000,
    SHARED_MAX = 512 * 1024, /* bytes of a text */
    EXISTS_MAX = 16,         /* digests of one SCRIPT EXISTS that are looked for in the service */
    /* Some applications write a new text for each EVAL: these are not all worth a write to every disk. */
    STORES_BURST = 200,
    STORE_EACH_US = 50 * 1000,
    FUNCTIONS_US = 100 * 1000,    /* how long the libraries that a node has listed are believed */
    NATIVE_US = 10 * 1000 * 1000, /* the same, where it only matters that a function keeps to its keys */
    CHANGING_US = 1000 * 1000,    /* not at all, so soon after a change has begun here */
};

enum what { FETCH, STORE, FLUSH, REMOVE, REPORT, FUNCTIONS };

struct kw_script_ask {
    struct kw_script_ask *next;
    struct kw_worker *worker;
    struct kw_session *waiting; /* list by rare->script_next */
    enum what what;
    uint64_t generation; /* of the registry, when it was sent */
    char sha1[KW_SHA1_HEX + 1];
    /* FUNCTIONS are asked of one shard after the other, until one has the function with this name. */
    struct kw_own_call own;
    struct kw_str name; /* own */
    unsigned shard;
    uint64_t asked_us;
};

struct kw_script_registry {
    struct kw_script_ask *asks; /* owned list of the queries in flight */
    uint64_t turn_us;           /* rate limit for storing the scripts of EVAL in the metadata service */
    uint64_t report_us;         /* when to report the scripts in use next */
    uint64_t functions_us;      /* when a node was asked for worker->scripts.functions */
};

static struct kw_scripts *scripts_of(const struct kw_worker *worker) {
    return worker->server->scripts;
}

/* ---- asking */

typedef bool on_answer(void *ctx, const char *reply, size_t len);

static struct kw_script_ask *add_ask(struct kw_worker *worker, enum what what, const char *sha1) {
    struct kw_script_ask *one = kw_calloc(1, sizeof(*one));
    one->worker = worker;
    one->what = what;
    one->generation = kw_scripts_generation(scripts_of(worker));
    memcpy(one->sha1, sha1, strlen(sha1));
    one->next = worker->scripts.registry->asks;
    worker->scripts.registry->asks = one;
    return one;
}

static struct kw_script_ask *ask(struct kw_worker *worker, enum what what, const char *sha1, const struct kw_arg *argv,
                                 size_t argc, unsigned timeout_ms, on_answer *fn) {
    struct kw_script_ask *one = add_ask(worker, what, sha1);
    struct kw_leader_ask question = {
        .argv = argv, .argc = argc, .resp = 2, .timeout_ms = timeout_ms, .fn = fn, .ctx = one};
    kw_leader_ask(kw_worker_leader(worker), &question);
    return one;
}

/* The one that asks the same already; NULL: none. */
static struct kw_script_ask *find_ask(const struct kw_worker *worker, enum what what, const char *sha1) {
    struct kw_script_ask *one = worker->scripts.registry->asks;
    while (one && (one->what != what || strcmp(one->sha1, sha1) != 0)) one = one->next;
    return one;
}

static enum kw_script_turn wait_for(struct kw_session *session, struct kw_script_ask *one) {
    struct kw_session_rare *rare = kw_session_rare(session);
    rare->script_ask = one;
    rare->script_next = one->waiting;
    one->waiting = session;
    session->wait_script = true;
    return KW_TURN_WAITS;
}

/* Goes on with those who wait. `refusal` (static): their commands get this error instead. */
static void finish(struct kw_script_ask *one, const char *refusal) {
    struct kw_worker *worker = one->worker;
    struct kw_script_ask **at = &worker->scripts.registry->asks;
    while (*at != one) at = &(*at)->next;
    *at = one->next;
    /* This may run from a timer: the loop must not wait for another event before it goes on. */
    if (one->waiting) kw_worker_wake(worker);
    while (one->waiting) {
        struct kw_session *session = one->waiting;
        one->waiting = session->rare->script_next;
        session->rare->script_ask = NULL;
        session->rare->script_asked = true;
        session->rare->script_refusal = refusal;
        session->wait_script = false;
        kw_session_resume(session);
    }
    kw_str_deinit(&one->name);
    kw_free(one);
}

/* ---- giving a text to the service */

static bool on_removed(void *ctx, const char *reply, size_t len) {
    struct kw_script_ask *one = ctx;
    (void)reply;
    (void)len;
    one->worker->scripts.writes--;
    finish(one, NULL);
    return true;
}

static void remove_text(struct kw_worker *worker, const char *sha1) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"DELETE", 6}, {"scripts", 7}, {sha1, KW_SHA1_HEX}};
    worker->scripts.writes++;
    ask(worker, REMOVE, sha1, argv, KW_ARRAY_LEN(argv), STORE_MS, on_removed);
}

static bool on_stored(void *ctx, const char *reply, size_t len) {
    struct kw_script_ask *one = ctx;
    struct kw_scripts *scripts = scripts_of(one->worker);
    (void)len;
    if (one->generation != kw_scripts_generation(scripts)) {
        remove_text(one->worker, one->sha1);
    } else if (reply[0] == ':') {
        kw_scripts_set_shared(scripts, one->sha1, true);
    }
    one->worker->scripts.writes--;
    finish(one, NULL);
    return true;
}

static struct kw_script_ask *store(struct kw_worker *worker, const char *sha1, const struct kw_arg *text) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"PUT", 3}, {"scripts", 7}, {sha1, KW_SHA1_HEX}, *text};
    struct kw_script_ask *same = find_ask(worker, STORE, sha1);
    if (same) return same;
    worker->scripts.writes++;
    return ask(worker, STORE, sha1, argv, KW_ARRAY_LEN(argv), STORE_MS, on_stored);
}

static bool may_share(struct kw_worker *worker, const struct kw_arg *text) {
    return text->len <= SHARED_MAX && kw_worker_leader(worker);
}

/* Whether one more text may be stored beside the requests. */
static bool has_turn(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker), oldest_us = (uint64_t)STORES_BURST * STORE_EACH_US;
    if (worker->scripts.registry->turn_us + oldest_us < now_us) worker->scripts.registry->turn_us = now_us - oldest_us;
    if (worker->scripts.registry->turn_us + STORE_EACH_US > now_us) return false;
    worker->scripts.registry->turn_us += STORE_EACH_US;
    return true;
}

/* ---- getting a text from it */

static bool on_fetched(void *ctx, const char *reply, size_t len) {
    struct kw_script_ask *one = ctx;
    struct kw_worker *worker = one->worker;
    struct kw_scripts *scripts = scripts_of(worker);
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    struct kw_arg text = kw_resp_take_string(&reader);
    if (!reader.failed && one->generation == kw_scripts_generation(scripts)) {
        char sha1[KW_SHA1_HEX + 1];
        kw_scripts_add(scripts, text.data, text.len, sha1);
        kw_scripts_set_shared(scripts, sha1, true);
    } else {
        uint64_t now_us = kw_worker_now_us(worker);
        struct kw_script_use *use = kw_script_use_of_digest(worker->scripts.uses, one->sha1, KW_SHA1_HEX, now_us);
        use->absent_until_us = now_us + (reply[0] == '-' ? DOWN_US : ABSENT_US);
    }
    finish(one, NULL);
    return true;
}

static struct kw_script_ask *fetch(struct kw_worker *worker, const char *sha1) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"SCRIPTS", 7}, {"GET", 3}, {sha1, KW_SHA1_HEX}};
    struct kw_script_ask *same = find_ask(worker, FETCH, sha1);
    return same ? same : ask(worker, FETCH, sha1, argv, KW_ARRAY_LEN(argv), FETCH_MS, on_fetched);
}

/* ---- getting the libraries of functions from a node */

/* False: no shard is left that can be asked. */
static bool ask_next_shard(struct kw_script_ask *one) {
    struct kw_node *node;
    bool more;
    while (!one->worker->stopping && (node = kw_nth_shard(one->worker, one->shard++, &more))) {
        struct kw_link *link = node->failed ? NULL : kw_link_pick(node, KW_LINK_ADMIN, 0);
        if (link && kw_link_call_command(link, &one->own, "FUNCTION LIST WITHCODE") == 0) return true;
    }
    return false;
}

static void on_listed(struct kw_own_call *own, char *text, size_t len) {
    struct kw_script_ask *one = KW_CONTAINER_OF(own, struct kw_script_ask, own);
    struct kw_worker *worker = one->worker;
    struct kw_functions *functions = text ? kw_functions_new(text, len) : NULL;
    bool ends = kw_functions_reach(functions, &(struct kw_arg){one->name.data, one->name.len}) || !ask_next_shard(one);
    kw_free(text);
    if (ends && functions && one->asked_us >= worker->scripts.registry->functions_us) {
        kw_functions_free(worker->scripts.functions);
        worker->scripts.functions = functions;
        worker->scripts.registry->functions_us = one->asked_us;
    } else {
        kw_functions_free(functions);
    }
    if (ends) finish(one, NULL);
}

/* NULL: nobody can be asked. */
static struct kw_script_ask *list_functions(struct kw_worker *worker, const struct kw_arg *name) {
    struct kw_script_ask *one = add_ask(worker, FUNCTIONS, "");
    one->own.answered = on_listed;
    one->asked_us = kw_worker_now_us(worker);
    kw_str_append(&one->name, name->data, name->len);
    if (ask_next_shard(one)) return one;
    finish(one, NULL);
    return NULL;
}

/* ---- the commands */

/* Whether the text is to be fetched. */
static bool lacks(struct kw_worker *worker, struct kw_script_use *use) {
    uint64_t changes = kw_scripts_changes(scripts_of(worker));
    if (KW_LIKELY(use->known == changes)) return false;
    if (kw_scripts_touch(scripts_of(worker), use->name)) {
        use->known = changes;
        return false;
    }
    return use->absent_until_us <= kw_worker_now_us(worker) && kw_worker_leader(worker);
}

static bool was_asked(const struct kw_session *session) {
    return session->rare && session->rare->script_asked;
}

static enum kw_script_turn turn_of_digest(struct kw_session *session, const struct kw_arg *sha1) {
    struct kw_worker *worker = session->worker;
    if (!sha1->data) return KW_TURN_RUNS;
    struct kw_script_use *use =
        kw_script_use_of_digest(worker->scripts.uses, sha1->data, sha1->len, kw_worker_now_us(worker));
    if (!use) return KW_TURN_RUNS;
    worker->scripts.use = kw_script_use_ref(worker->scripts.uses, use);
    if (KW_LIKELY(!lacks(worker, use)) || was_asked(session)) return KW_TURN_RUNS;
    return wait_for(session, fetch(worker, use->name));
}

static void note_text(struct kw_worker *worker, const struct kw_arg *text) {
    struct kw_scripts *scripts = scripts_of(worker);
    uint64_t now_us = kw_worker_now_us(worker);
    struct kw_script_use *use = kw_script_use_of_text(worker->scripts.uses, text, now_us);
    if (KW_UNLIKELY(!use || use->known != kw_scripts_changes(scripts))) {
        char sha1[KW_SHA1_HEX + 1];
        bool unshared = kw_scripts_add(scripts, text->data, text->len, sha1);
        use = kw_script_use_of_digest(worker->scripts.uses, sha1, KW_SHA1_HEX, now_us);
        use->known = kw_scripts_changes(scripts);
        kw_script_use_set_text(worker->scripts.uses, text, use);
        if (unshared && may_share(worker, text) && has_turn(worker)) store(worker, sha1, text);
    }
    worker->scripts.use = kw_script_use_ref(worker->scripts.uses, use);
}

static enum kw_script_turn turn_of_load(struct kw_session *session, const struct kw_arg *text) {
    char sha1[KW_SHA1_HEX + 1];
    struct kw_worker *worker = session->worker;
    if (was_asked(session) || !may_share(worker, text)) return KW_TURN_RUNS;
    if (!kw_scripts_add(scripts_of(worker), text->data, text->len, sha1)) return KW_TURN_RUNS;
    return wait_for(session, store(worker, sha1, text));
}

static bool on_flushed(void *ctx, const char *reply, size_t len) {
    static const char none[] =
        "NOQUORUM Cannot reach the leader of the metadata service. No scripts were flushed. Try again.";
    static const char doubt[] = "INDOUBT The metadata service did not respond in time. The scripts may still be "
                                "cached. Run SCRIPT FLUSH again.";
    bool refused = kw_resp_is_error(reply, len, "NOQUORUM");
    bool unsure = kw_resp_is_error(reply, len, "INDOUBT");
    finish(ctx, refused ? none : unsure ? doubt : NULL);
    return true;
}

static enum kw_script_turn turn_of_flush(struct kw_session *session) {
    static const struct kw_arg argv[] = {{"KEYWAY", 6}, {"SCRIPTS", 7}, {"FLUSH", 5}};
    if (was_asked(session)) {
        if (!session->rare->script_refusal) return KW_TURN_RUNS;
        struct kw_str error = {0};
        kw_str_resp_error(&error, "%s", session->rare->script_refusal);
        session->rare->script_asked = false;
        kw_command_answer(session, &error);
        kw_str_deinit(&error);
        return KW_TURN_REFUSED;
    }
    /* Earlier calls may still have to load their scripts on a node. */
    if (kw_command_awaits_earlier(session)) return KW_TURN_WAITS;
    if (!kw_worker_leader(session->worker)) return KW_TURN_RUNS;
    return wait_for(session, ask(session->worker, FLUSH, "", argv, KW_ARRAY_LEN(argv), FLUSH_MS, on_flushed));
}

static enum kw_script_turn turn_of_exists(struct kw_session *session, const struct kw_arg *argv, size_t argc) {
    struct kw_worker *worker = session->worker;
    struct kw_script_ask *last = NULL;
    for (size_t i = 0; i < argc && argc <= EXISTS_MAX && !was_asked(session); i++) {
        struct kw_script_use *use =
            kw_script_use_of_digest(worker->scripts.uses, argv[i].data, argv[i].len, kw_worker_now_us(worker));
        if (use && lacks(worker, use)) last = fetch(worker, use->name);
    }
    /* The service answers in the order of the questions. */
    return last ? wait_for(session, last) : KW_TURN_RUNS;
}

/*
 * The function may have to run as a script: with its caller's rights, with other names of keys, or over several slots.
 * Returns how old the list of libraries may be for that; 0: none is needed.
 */
static uint64_t code_within_us(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc) {
    const struct kw_space *space = kw_space_of(session->pipeline.space);
    if (session->user->restricts_scripts || kw_transaction_is_fenced(session)) return FUNCTIONS_US;
    uint64_t native_us = 0;
    if (space && !kw_library_has(&argv[1])) {
        struct kw_family_found found;
        struct kw_str error = {0};
        bool maps =
            !space->families || kw_family_way(space->families, cmd, argv, argc, &found, &error) == KW_FAMILY_MAP;
        kw_str_deinit(&error);
        if (maps || (kw_families_strictest(space->families)->stream_maxlen && found.family >= 0)) return FUNCTIONS_US;
        /* A function that computes key names runs as a script, because one of them can belong to a family. */
        if (kw_families_affect_scripts(space->families)) {
            if (kw_functions_reach(session->worker->scripts.functions, &argv[1]) & KW_REACH_ROAMS) return FUNCTIONS_US;
            native_us = NATIVE_US;
        }
    }
    if (space && kw_space_is_whole(space)) return native_us;
    if (!kw_server_limits(session->worker->server)->cross_slot) {
        if (kw_library_has(&argv[1])) return 0;
        return kw_functions_reach(session->worker->scripts.functions, &argv[1]) & KW_REACH_NODE ? FUNCTIONS_US
                                                                                                : NATIVE_US;
    }
    struct kw_plan plan;
    kw_planner_plan(session->worker->planner, cmd, argv, argc, &plan);
    if (session->transaction || plan.crosses) return FUNCTIONS_US;
    if (kw_library_has(&argv[1])) return native_us;
    bool tagged = plan.slot >= 0 && kw_slot_has_tag(argv[3].data, argv[3].len);
    unsigned reach = kw_functions_reach(session->worker->scripts.functions, &argv[1]);
    return reach & (tagged ? KW_REACH_NODE : KW_REACH_ROAMS) ? FUNCTIONS_US : NATIVE_US;
}

static enum kw_script_turn turn_of_function(struct kw_session *session, const struct kw_command *cmd,
                                            const struct kw_arg *argv, size_t argc) {
    struct kw_worker *worker = session->worker;
    const struct kw_arg *name = &argv[1];
    uint64_t now_us = kw_worker_now_us(worker);
    if (!name->data) return KW_TURN_RUNS;
    const struct kw_script_use *use = kw_script_use_of_function(worker->scripts.uses, name, now_us);
    worker->scripts.use = kw_script_use_ref(worker->scripts.uses, use);
    uint64_t within_us = was_asked(session) ? 0 : code_within_us(session, cmd, argv, argc);
    if (!within_us) return KW_TURN_RUNS;
    bool known = worker->scripts.registry->functions_us > worker->server->functions_changed_us + CHANGING_US &&
                 kw_functions_reach(worker->scripts.functions, name);
    if (known && now_us - worker->scripts.registry->functions_us < within_us) return KW_TURN_RUNS;
    if (kw_command_awaits_earlier(session)) return KW_TURN_WAITS; /* FUNCTION LOAD may be among those before it */
    struct kw_script_ask *one = known ? find_ask(worker, FUNCTIONS, "") : NULL;
    if (!one) one = list_functions(worker, name);
    return one ? wait_for(session, one) : KW_TURN_RUNS;
}

/* SCRIPT, FUNCTION, and whatever else no script may call. */
static enum kw_script_turn turn_of_script(struct kw_session *session, const struct kw_command *cmd,
                                          const struct kw_arg *argv, size_t argc) {
    if (cmd->parent && cmd->flags & KW_CMD_WRITE) { /* FUNCTION LOAD and its like */
        session->worker->server->functions_changed_us = kw_worker_now_us(session->worker);
    }
    if (cmd->traits & KW_TRAIT_SCRIPT_LOAD && argc == 3) return turn_of_load(session, &argv[2]);
    if (kw_script_is_flush(cmd, argv, argc)) return turn_of_flush(session);
    if (cmd->serving->handler == KW_HANDLER_script_exists) return turn_of_exists(session, argv + 2, argc - 2);
    return KW_TURN_RUNS;
}

enum kw_script_turn kw_script_texts_turn(struct kw_session *session, const struct kw_command *cmd,
                                         const struct kw_arg *argv, size_t argc) {
    struct kw_worker *worker = session->worker;
    bool calls = cmd->flags & KW_CMD_MOVABLEKEYS;
    if (KW_UNLIKELY(!worker->scripts.uses) && (calls || cmd->serving->handler == KW_HANDLER_script_exists)) {
        worker->scripts.uses = kw_script_uses_new();
    }
    if (!calls) return session->transaction ? KW_TURN_RUNS : turn_of_script(session, cmd, argv, argc);
    if (cmd->traits & KW_TRAIT_SCRIPT_DIGEST) return turn_of_digest(session, &argv[1]);
    if (!(cmd->traits & KW_TRAIT_SCRIPT_TEXT)) return turn_of_function(session, cmd, argv, argc);
    if (!session->transaction && argv[1].data && kw_script_takes_text(&argv[2], argc)) {
        note_text(worker, &argv[1]); /* a queued one is remembered at EXEC: it may never run */
    }
    return KW_TURN_RUNS;
}

void kw_script_texts_taken(struct kw_session *session) {
    if (session->rare) session->rare->script_asked = false;
}

void kw_script_texts_leave(struct kw_session *session) {
    struct kw_session_rare *rare = session->rare;
    if (!rare || !rare->script_ask) return;
    struct kw_session **at = &rare->script_ask->waiting;
    while (*at != session) at = &(*at)->rare->script_next;
    *at = rare->script_next;
    rare->script_ask = NULL;
}

/* ---- which scripts are in use */

/* The service lacks these texts: it was restored from a backup, or had no leader when they came. */
static bool on_reported(void *ctx, const char *reply, size_t len) {
    struct kw_script_ask *one = ctx;
    struct kw_worker *worker = one->worker;
    struct kw_scripts *scripts = scripts_of(worker);
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--) {
        struct kw_arg digest = kw_resp_take_string(&reader);
        if (digest.len != KW_SHA1_HEX) break;
        char sha1[KW_SHA1_HEX + 1] = "";
        struct kw_str text = {0};
        memcpy(sha1, digest.data, KW_SHA1_HEX);
        if (kw_scripts_find(scripts, sha1, KW_SHA1_HEX, kw_scripts_moment(scripts), &text)) {
            struct kw_arg arg = {text.data ? text.data : "", text.len};
            kw_scripts_set_shared(scripts, sha1, false);
            if (may_share(worker, &arg)) store(worker, sha1, &arg);
        }
        kw_str_deinit(&text);
    }
    finish(one, NULL);
    return true;
}

void kw_script_texts_tick(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker);
    if (!worker->scripts.uses || now_us < worker->scripts.registry->report_us) return;
    worker->scripts.registry->report_us = now_us + REPORT_US;
    struct kw_arg argv[REPORT_MAX + 3] = {{"KEYWAY", 6}, {"SCRIPTS", 7}, {"USED", 4}};
    size_t argc = 3, at = 0;
    for (struct kw_script_use *use;
         argc < KW_ARRAY_LEN(argv) && (use = kw_script_uses_next(worker->scripts.uses, &at));) {
        if (use->function || use->calls == use->reported) continue;
        use->reported = use->calls;
        if (kw_scripts_touch(scripts_of(worker), use->name)) argv[argc++] = (struct kw_arg){use->name, KW_SHA1_HEX};
    }
    if (argc > 3 && kw_worker_leader(worker)) ask(worker, REPORT, "", argv, argc, REPORT_MS, on_reported);
}

void kw_script_texts_init(struct kw_worker *worker) {
    worker->scripts.registry = kw_calloc(1, sizeof(*worker->scripts.registry));
}

void kw_script_texts_free(struct kw_worker *worker) {
    while (worker->scripts.registry->asks) {
        struct kw_script_ask *one = worker->scripts.registry->asks;
        worker->scripts.registry->asks = one->next;
        kw_str_deinit(&one->name);
        kw_free(one);
    }
    kw_free(worker->scripts.registry);
    kw_script_uses_free(worker->scripts.uses);
    kw_functions_free(worker->scripts.functions);
}
