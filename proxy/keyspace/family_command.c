/*
 * KEYWAY FAMILY LIST, SET and DEL. A change has three steps. The first and last go through the main thread and the
 * metadata service (proxy/meta/families.h):
 *
 *   1. Every proxy starts watching for writes to keys whose stored name would change.
 *   2. All shards are scanned. The change fails if an existing key would become inaccessible.
 *   3. Every proxy briefly pauses its clients' commands, then resumes with the new families.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/config/config.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/database.h"
#include "proxy/keyspace/handlers.h"
#include "proxy/meta/families.h"
#include "proxy/meta/sync.h"
#include "proxy/request/complete.h"
#include "proxy/request/fence.h"
#include "proxy/request/group.h"
#include "proxy/request/steps.h"
#include "proxy/upstream/upstream.h"

enum { PAGE_KEYS = 1000, NAME_SHOWN_BYTES = 128, MAX_TRIES = 100, PAUSE_MS = 30 };

/* ---- LIST */

static int put_entry(void *ctx, const struct kw_arg *args, size_t count) {
    struct kw_command_call *call = ctx;
    struct kw_str options = {0};
    for (size_t i = 2; i < count; i++) kw_str_printf(&options, "%s%s", i > 2 ? " " : "", args[i].data);
    kw_str_resp_map(call->out, call->resp, 3);
    kw_str_resp_text(call->out, "name");
    kw_str_resp_bulk(call->out, args[0].data, args[0].len);
    kw_str_resp_text(call->out, "pattern");
    kw_str_resp_bulk(call->out, args[1].data, args[1].len);
    kw_str_resp_text(call->out, "options");
    kw_str_resp_bulk(call->out, options.data, options.len);
    kw_str_deinit(&options);
    return 0;
}

void kw_cmd_keyway_family_list(struct kw_command_call *call) {
    const struct kw_families *families = kw_namespace_families();
    kw_str_resp_array(call->out, kw_families_count(families));
    if (kw_families_count(families)) kw_config_table_each(kw_families_text(families), put_entry, call);
}

/* ---- SET and DEL */

enum step { BEGIN, WATCH, SCAN, DECIDE };

struct change {
    struct kw_steps steps;
    struct kw_worker *worker;
    enum step step;
    struct kw_args definition;      /* the family's definition, or only its name */
    const struct kw_families *from; /* borrowed */
    struct kw_families *to;         /* owned */
    unsigned tries;                 /* conflicts with another change so far */
    uv_timer_t pause;               /* delay before a retry */
    bool force;
    bool open;       /* proxies are watching, so the change must be committed or aborted */
    char error[640]; /* reason for the failure, or "" */
    /* SCAN */
    unsigned shard;
    char cursor[24];
    uint32_t run;    /* identifies the process that issued the cursor */
    uint16_t *owner; /* owned; slot owners at the start, since a migration could hide keys */
};

static void release(struct change *change) {
    kw_args_deinit(&change->definition);
    kw_families_free(change->to);
    kw_free(change->owner);
    kw_free(change);
}

static void on_drop(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct change *change = ctx;
    kw_family_change_abort(kw_meta_sync_families(change->worker->server->meta_sync));
    release(change);
}

static void change_free(void *context) {
    struct change *change = context;
    if (change->open) {
        kw_mailbox_call(&change->worker->server->mailbox, on_drop, change);
        return;
    }
    release(change);
}

static void on_pause_closed(uv_handle_t *timer) {
    struct change *change = timer->data;
    kw_steps_resume(change->worker, &change->steps);
}

static void on_pause_expired(uv_timer_t *timer) {
    uv_close((uv_handle_t *)timer, on_pause_closed);
}

/* Runs on the main thread. Only one change can be in progress, so a conflicting one is retried after a pause. */
static void on_done(void *ctx, const char *error) {
    struct change *change = ctx;
    change->open = !error && change->step == WATCH;
    if (error == kw_family_change_conflict && change->tries++ < MAX_TRIES) {
        change->step = BEGIN;
        uv_timer_init(change->worker->server->mailbox.wakeup.loop, &change->pause);
        change->pause.data = change;
        uv_timer_start(&change->pause, on_pause_expired, PAUSE_MS, 0);
        return;
    }
    snprintf(change->error, sizeof(change->error), "%s", error ? error : "");
    kw_steps_resume(change->worker, &change->steps);
}

static void on_main(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct change *change = ctx;
    struct kw_family_sync *sync = kw_meta_sync_families(change->worker->server->meta_sync);
    if (change->step == WATCH)
        kw_family_change_watch(sync, kw_families_text(change->from), kw_families_text(change->to), on_done, change);
    else
        kw_family_change_commit(sync, change->force, on_done, change);
}

/* Hands the step to the main thread. */
static bool run_on_main(struct kw_worker *worker, struct kw_request *parent, enum step step) {
    struct change *change = parent->group->context;
    change->step = step;
    kw_steps_suspend(worker, parent);
    kw_mailbox_call(&worker->server->mailbox, on_main, change);
    return false;
}

static void finish(struct kw_worker *worker, struct kw_request *parent) {
    const struct change *change = parent->group->context;
    if (change->error[0])
        kw_request_reply_error(worker, parent, "ERR %s", change->error);
    else
        kw_request_reply_text(worker, parent, "+OK\r\n", 5);
    kw_request_complete(worker, parent);
}

/* Requests the next page of keys from the current shard. */
static void request_page(struct kw_worker *worker, struct kw_request *parent) {
    struct change *change = parent->group->context;
    bool more;
    struct kw_broadcast_options options = {
        .only = kw_nth_shard(worker, change->shard, &more), .plain = true, .needs_run_id = true};
    if (!options.only) {
        snprintf(change->error, sizeof(change->error),
                 "Cannot update the families: a shard left the cluster. No changes were made. Try again.");
        finish(worker, parent);
        return;
    }
    struct kw_str frame = {0};
    kw_resp_command(&frame, "SCAN %s COUNT %d", change->cursor, PAGE_KEYS);
    kw_broadcast_more(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

static void begin_shard(struct change *change, unsigned shard) {
    change->shard = shard;
    change->run = 0;
    snprintf(change->cursor, sizeof(change->cursor), "0");
}

static bool is_hidden(const struct kw_worker *worker, const struct kw_arg *key) {

    if (kw_server_limits(worker->server)->databases > 1 && kw_namespace_database_of(key->data, key->len)) return true;
    return kw_starts_with(key->data, key->len, KW_FENCE_PREFIX);
}

/* Checks the keys in a SCAN reply. Returns false and sets change->error if the scan or a key fails the check. */
static bool check_page(const struct kw_worker *worker, struct change *change, const char *text, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    (void)kw_resp_take_array(&reader);
    struct kw_arg cursor = kw_resp_take_string(&reader);
    if (reader.failed || cursor.len >= sizeof(change->cursor)) {
        const char *stop = memchr(text, '\r', len);
        snprintf(change->error, sizeof(change->error),
                 "Cannot update the families: scanning a shard failed (%.*s). No changes were made.",
                 stop && stop - text < NAME_SHOWN_BYTES ? (int)(stop - text) : 0, text);
        return false;
    }
    snprintf(change->cursor, sizeof(change->cursor), "%.*s", (int)cursor.len, cursor.data);
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--) {
        struct kw_arg key = kw_resp_take_string(&reader);
        if (is_hidden(worker, &key) || kw_families_keep_key(change->from, change->to, key.data, key.len)) continue;
        snprintf(change->error, sizeof(change->error),
                 "Cannot update the families: existing key '%.*s' would become inaccessible. No changes were made. "
                 "To rename such keys, use keyway-cli families set or del with --migrate. To abandon them, add FORCE.",
                 key.len > NAME_SHOWN_BYTES ? NAME_SHOWN_BYTES : (int)key.len, key.data);
        return false;
    }
    return true;
}

/* Advances to the next page or shard, and restarts if slots have moved. Returns false when the scan is complete. */
static bool next_page(struct kw_worker *worker, struct change *change) {
    bool more;
    if (strcmp(change->cursor, "0") != 0) return true;
    kw_nth_shard(worker, change->shard, &more);
    if (more) {
        begin_shard(change, change->shard + 1);
        return true;
    }
    if (memcmp(change->owner, worker->routes.owner, sizeof(worker->routes.owner)) == 0) return false;
    memcpy(change->owner, worker->routes.owner, sizeof(worker->routes.owner));
    begin_shard(change, 0);
    return true;
}

static bool merge(struct kw_worker *worker, struct kw_request *parent) {
    struct change *change = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    if (change->step == BEGIN) return run_on_main(worker, parent, WATCH);
    uint32_t run = part->link ? part->link->run : 0;
    if (change->run && run != change->run) {
        begin_shard(change, change->shard); /* the cursor is invalid in another process */
        return kw_steps_continue(worker, parent);
    }
    change->run = run;
    char *text = kw_request_copy_reply(part);
    bool ok = check_page(worker, change, text, part->reply.bytes);
    kw_free(text);
    if (ok && !next_page(worker, change)) return run_on_main(worker, parent, DECIDE);
    return kw_steps_continue(worker, parent);
}

/* Derives the new families from the current ones. Returns false and sets change->error if that fails. */
static bool edit(struct change *change) {
    kw_families_free(change->to);
    change->to = NULL;
    change->from = kw_namespace_families();
    change->to = kw_families_edit(change->from, change->definition.argv, change->definition.argc, change->error,
                                  sizeof(change->error));
    /* A migration repeats its own definition to have this proxy revoke the leases of expired ones. */
    if (kw_families_reserved(change->from) && !(change->to && kw_families_equal(change->from, change->to))) {
        snprintf(change->error, sizeof(change->error),
                 "Cannot update the families during a migration. Repeat its keyway-cli command to finish it, or run "
                 "keyway-cli families cancel.");
        return false;
    }
    if (change->to) change->error[0] = '\0';
    return change->to != NULL;
}

/* Runs the next step after the main thread or a shard has replied. */
static void next_step(struct kw_worker *worker, struct kw_request *parent) {
    struct change *change = parent->group->context;
    if (change->step == BEGIN && edit(change)) {
        run_on_main(worker, parent, WATCH);
    } else if (change->error[0] || change->step == DECIDE) {
        finish(worker, parent);
    } else if (change->step == WATCH && (change->force || kw_families_same_mapping(change->from, change->to))) {
        run_on_main(worker, parent, DECIDE);
    } else {
        if (change->step == WATCH) {
            change->step = SCAN;
            kw_free(change->owner);
            change->owner = kw_malloc(sizeof(worker->routes.owner));
            memcpy(change->owner, worker->routes.owner, sizeof(worker->routes.owner));
            begin_shard(change, 0);
        }
        request_page(worker, parent);
    }
}

/* Starts a change. `args` is a family's definition, or only its name for a deletion. */
static void start_change(struct kw_command_call *call, const struct kw_arg *args, size_t count, bool force) {
    struct kw_worker *worker = call->session->worker;
    struct change *change = kw_calloc(1, sizeof(*change));
    kw_args_add(&change->definition, args, count);
    if (!edit(change)) {
        kw_str_resp_error(call->out, "ERR %s", change->error);
        release(change);
        return;
    }
    if (!worker->server->meta_sync) {
        release(change);
        kw_str_resp_error(call->out, "ERR Changing families at run time requires the metadata service. Set "
                                     "'meta-nodes', or use the 'family' directive on every proxy.");
        return;
    }
    change->steps.next = next_step;
    change->worker = worker;
    change->force = force;
    struct kw_broadcast_options options = {
        .merge = merge, .to = KW_TO_ANY_SHARD, .context = change, .free_context = change_free};
    kw_command_broadcast(call, &options, "PING");
}

/* KEYWAY FAMILY SET name pattern [option value ...] [FORCE], and KEYWAY FAMILY DEL name [FORCE] */
void kw_cmd_keyway_family_change(struct kw_command_call *call) {
    bool sets = kw_arg_is(&call->argv[2], "set");
    bool force = call->argc > 4 && kw_arg_is(&call->argv[call->argc - 1], "force");
    size_t count = call->argc - 3 - force;
    if (sets ? count < 2 : count != 1)
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'keyway|family|%s' command",
                          sets ? "set" : "del");
    else
        start_change(call, &call->argv[3], count, force);
}
