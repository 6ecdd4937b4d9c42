/*
 * KEYWAY FAMILY. A change takes these steps, the first and the last by way of the main thread and the metadata service
 * (proxy/meta/families.h):
 *
 *   1. every proxy watches whether clients write keys that would get another name
 *   2. all shards are asked for their keys, page by page: each has to be found under the name that it has now
 *   3. every proxy holds its clients' commands back for a moment, and goes on with the new families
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
#include "proxy/meta/follow.h"
#include "proxy/request/complete.h"
#include "proxy/request/fence.h"
#include "proxy/request/group.h"
#include "proxy/request/steps.h"
#include "proxy/upstream/upstream.h"

enum { PAGE = 1000, NAME_SHOWN = 128, TRIES = 100, PAUSE_MS = 30 };

/* ---- LIST */

static int put_entry(void *ctx, const struct kw_arg *words, size_t count) {
    struct kw_command_call *call = ctx;
    struct kw_str options = {0};
    for (size_t i = 2; i < count; i++) kw_str_printf(&options, "%s%s", i > 2 ? " " : "", words[i].data);
    kw_str_resp_map(call->out, call->resp, 3);
    kw_str_resp_text(call->out, "name");
    kw_str_resp_bulk(call->out, words[0].data, words[0].len);
    kw_str_resp_text(call->out, "pattern");
    kw_str_resp_bulk(call->out, words[1].data, words[1].len);
    kw_str_resp_text(call->out, "options");
    kw_str_resp_bulk(call->out, options.data, options.len);
    kw_str_deinit(&options);
    return 0;
}

void kw_cmd_keyway_family_list(struct kw_command_call *call) {
    const struct kw_families *families = kw_space_families();
    kw_str_resp_array(call->out, kw_families_count(families));
    if (kw_families_count(families)) kw_config_table_each(kw_families_text(families), put_entry, call);
}

/* ---- SET and DEL */

enum step { BEGIN, WATCH, SCAN, DECIDE };

struct change {
    struct kw_steps steps;
    struct kw_worker *home;
    enum step step;
    struct kw_args line;            /* the family's line, or only its name */
    const struct kw_families *from; /* borrowed */
    struct kw_families *to;         /* own */
    unsigned tries;                 /* that met another change */
    uv_timer_t pause;               /* before the next one */
    bool force;
    bool open;     /* proxies watch: this has to be decided or dropped */
    char why[640]; /* why it cannot be; "": it can */
    /* SCAN */
    unsigned shard;
    char cursor[24];
    uint32_t run;    /* the process that gave the cursor */
    uint16_t *owner; /* own; who has which slot. Keys that move meanwhile might be missed */
};

static void release(struct change *change) {
    kw_args_deinit(&change->line);
    kw_families_free(change->to);
    kw_free(change->owner);
    kw_free(change);
}

static void on_drop(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct change *change = ctx;
    kw_family_change_drop(kw_follow_families(change->home->server->follow));
    release(change);
}

static void change_free(void *context) {
    struct change *change = context;
    if (change->open) {
        kw_mailbox_call(&change->home->server->mailbox, on_drop, change);
        return;
    }
    release(change);
}

static void on_pause_closed(uv_handle_t *timer) {
    struct change *change = timer->data;
    kw_steps_return(change->home, &change->steps);
}

static void on_pause_over(uv_timer_t *timer) {
    uv_close((uv_handle_t *)timer, on_pause_closed);
}

/* Main thread. One change at a time is made; whoever meets another one begins anew a moment later. */
static void on_done(void *ctx, const char *why) {
    struct change *change = ctx;
    change->open = !why && change->step == WATCH;
    if (why == kw_family_change_met_another && change->tries++ < TRIES) {
        change->step = BEGIN;
        uv_timer_init(change->home->server->mailbox.wakeup.loop, &change->pause);
        change->pause.data = change;
        uv_timer_start(&change->pause, on_pause_over, PAUSE_MS, 0);
        return;
    }
    snprintf(change->why, sizeof(change->why), "%s", why ? why : "");
    kw_steps_return(change->home, &change->steps);
}

static void on_main(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct change *change = ctx;
    struct kw_families_follow *follow = kw_follow_families(change->home->server->follow);
    if (change->step == WATCH)
        kw_family_change_watch(follow, kw_families_text(change->from), kw_families_text(change->to), on_done, change);
    else
        kw_family_change_decide(follow, change->force, on_done, change);
}

/* Goes to the main thread for this step. */
static bool leave_for(struct kw_worker *worker, struct kw_request *parent, enum step step) {
    struct change *change = parent->group->context;
    change->step = step;
    kw_steps_leave(worker, parent);
    kw_mailbox_call(&worker->server->mailbox, on_main, change);
    return false;
}

static void finish(struct kw_worker *worker, struct kw_request *parent) {
    const struct change *change = parent->group->context;
    if (change->why[0])
        kw_request_reply_error(worker, parent, "ERR %s", change->why);
    else
        kw_request_reply_text(worker, parent, "+OK\r\n", 5);
    kw_request_complete(worker, parent);
}

/* Asks the shard for a page of its keys. */
static void ask_page(struct kw_worker *worker, struct kw_request *parent) {
    struct change *change = parent->group->context;
    bool more;
    struct kw_broadcast_options options = {
        .only = kw_nth_shard(worker, change->shard, &more), .plain = true, .asks_run = true};
    if (!options.only) {
        snprintf(change->why, sizeof(change->why),
                 "Cannot update the families: a shard left the cluster. No changes were made. Try again.");
        finish(worker, parent);
        return;
    }
    struct kw_str frame = {0};
    kw_resp_command(&frame, "SCAN %s COUNT %d", change->cursor, PAGE);
    kw_broadcast_more(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

static void begin_shard(struct change *change, unsigned shard) {
    change->shard = shard;
    change->run = 0;
    snprintf(change->cursor, sizeof(change->cursor), "0");
}

static bool is_hidden(const struct kw_worker *worker, const struct kw_arg *key) {

    if (kw_server_limits(worker->server)->databases > 1 && kw_space_owner(key->data, key->len)) return true;
    return kw_starts_with(key->data, key->len, KW_FENCE_PREFIX);
}

/* Looks at the keys of a page, "*2 $n cursor *m $key ...". False: `why` says what is wrong. */
static bool judge_page(const struct kw_worker *worker, struct change *change, const char *text, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    (void)kw_resp_take_array(&reader);
    struct kw_arg cursor = kw_resp_take_string(&reader);
    if (reader.failed || cursor.len >= sizeof(change->cursor)) {
        const char *stop = memchr(text, '\r', len);
        snprintf(change->why, sizeof(change->why),
                 "Cannot update the families: scanning a shard failed (%.*s). No changes were made.",
                 stop && stop - text < NAME_SHOWN ? (int)(stop - text) : 0, text);
        return false;
    }
    snprintf(change->cursor, sizeof(change->cursor), "%.*s", KW_ARG(cursor));
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--) {
        struct kw_arg key = kw_resp_take_string(&reader);
        if (is_hidden(worker, &key) || kw_families_keep_key(change->from, change->to, key.data, key.len)) continue;
        snprintf(change->why, sizeof(change->why),
                 "Cannot update the families: existing key '%.*s' would become inaccessible. No changes were made. "
                 "Delete the affected keys first, or add FORCE.",
                 key.len > NAME_SHOWN ? NAME_SHOWN : (int)key.len, key.data);
        return false;
    }
    return true;
}

/* Moves on to what has to be asked next. False: all shards have told all their keys. */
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
    if (change->step == BEGIN) return leave_for(worker, parent, WATCH);
    uint32_t run = part->link ? part->link->run : 0;
    if (change->run && run != change->run) {
        begin_shard(change, change->shard); /* another process: the cursor means nothing to it */
        return kw_steps_go_on(worker, parent);
    }
    change->run = run;
    char *text = kw_request_copy_reply(part);
    bool ok = judge_page(worker, change, text, part->reply.bytes);
    kw_free(text);
    if (ok && !next_page(worker, change)) return leave_for(worker, parent, DECIDE);
    return kw_steps_go_on(worker, parent);
}

/* Makes the new families from those that are in force now. False: they cannot be, and `why` says why not. */
static bool edit(struct change *change) {
    kw_families_free(change->to);
    change->from = kw_space_families();
    change->to = kw_families_edit(change->from, change->line.argv, change->line.argc, change->why, sizeof(change->why));
    if (change->to) change->why[0] = '\0';
    return change->to != NULL;
}

/* The next step, after the main thread or a page. */
static void go_on(struct kw_worker *worker, struct kw_request *parent) {
    struct change *change = parent->group->context;
    if (change->step == BEGIN && edit(change)) {
        leave_for(worker, parent, WATCH);
    } else if (change->why[0] || change->step == DECIDE) {
        finish(worker, parent);
    } else if (change->step == WATCH && (change->force || kw_families_store_alike(change->from, change->to))) {
        leave_for(worker, parent, DECIDE);
    } else {
        if (change->step == WATCH) {
            change->step = SCAN;
            kw_free(change->owner);
            change->owner = kw_malloc(sizeof(worker->routes.owner));
            memcpy(change->owner, worker->routes.owner, sizeof(worker->routes.owner));
            begin_shard(change, 0);
        }
        ask_page(worker, parent);
    }
}

/* Begins with the words of a family's line, or its name alone. */
static void begin(struct kw_command_call *call, const struct kw_arg *words, size_t count, bool force) {
    struct kw_worker *worker = call->session->worker;
    struct change *change = kw_calloc(1, sizeof(*change));
    kw_args_add(&change->line, words, count);
    if (!edit(change)) {
        kw_str_resp_error(call->out, "ERR %s", change->why);
        release(change);
        return;
    }
    if (!worker->server->follow) {
        release(change);
        kw_str_resp_error(call->out, "ERR Changing families at run time requires the metadata service. Set "
                                     "'meta-nodes', or use the 'family' directive on every proxy.");
        return;
    }
    change->steps.next = go_on;
    change->home = worker;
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
        begin(call, &call->argv[3], count, force);
}
