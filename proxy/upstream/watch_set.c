/* Sends WATCH and the validating transaction to each node. A freed set lives on until all replies have arrived. */
#include "proxy/upstream/watch_set.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/creation_check.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link.h"

/* Redis compares each key of a WATCH with all that the client is watching, so a large read uses several links. */
enum { KEYS_PER_LINK = 100 };

enum { BACKOFF_MAX_MS = 20 };

struct member {
    struct member *next;
    struct kw_link *link; /* borrowed from its node's private links; NULL: it was lost */
    unsigned key_count;
};

struct key {
    struct key *next;
    struct kw_watch_set *set;
    struct member *member; /* borrowed; NULL: no node watches it */
    struct kw_internal_call watch_call, exists_call;
    struct kw_str name; /* owned */
    unsigned slot;
    bool is_new;       /* the client's WATCH has not returned yet, so no change counts */
    bool is_unchecked; /* EXISTS has not succeeded since the last WATCH */
    bool was_missing;  /* when the client watched it */
    bool is_unproven;  /* it is watched again, but may have been created and deleted before that */
};

struct kw_watch_set {
    struct kw_internal_call exec_call; /* gets the replies to MULTI and EXEC */
    struct kw_worker *worker;
    struct member *members;        /* owned */
    struct key *keys, **keys_tail; /* owned */
    size_t bytes;                  /* of the keys */
    uv_timer_t *timer;             /* owned; only while a callback is pending */
    kw_watch_set_fn *fn;
    void *ctx;
    uint64_t start_us;               /* of the request that waits for the watches */
    uint64_t since_us;               /* of the client's first WATCH; set only for a renewal */
    struct kw_creation_check *proof; /* owned; for the unproven keys; NULL: not started */
    enum { IDLE, ESTABLISHING, RENEWING, VALIDATING } activity;
    unsigned pending; /* replies */
    int resp;
    bool has_conflict; /* a key has changed */
    bool is_spent;     /* EXEC has ended the watches */
    bool is_unsure;    /* not every link has confirmed that */
    bool freed;
};

static void settle(struct kw_watch_set *set);

/* ---- Links */

static void on_lost(struct kw_link *link) {
    struct member *member = link->owner_ref;
    member->link = NULL;
}

static const struct kw_link_owner link_owner = {.lost = on_lost};

void kw_watch_set_return_link(struct kw_link *link, bool is_watching) {
    static const char unwatch[] = "*1\r\n$7\r\nUNWATCH\r\n";
    link->owner = NULL;
    link->owner_ref = NULL;
    if (is_watching && kw_link_send_internal(link, NULL, unwatch, sizeof(unwatch) - 1)) {
        kw_link_close(link, "out of memory");
    } else {
        kw_link_pool_put_private(link);
    }
}

static struct member *find_member(const struct kw_watch_set *set, const struct kw_node *node) {
    struct member *member = set->members;
    while (member && !(member->link && member->link->node == node)) member = member->next;
    return member;
}

static struct member *add_member(struct kw_watch_set *set, struct kw_link *link) {
    struct member *member = kw_malloc(sizeof(*member));
    *member = (struct member){.next = set->members, .link = link};
    link->owner = &link_owner;
    link->owner_ref = member;
    return set->members = member;
}

static void assign(struct key *key, struct member *member) {
    if (key->member) key->member->key_count--;
    if (member) member->key_count++;
    key->member = member;
}

static void drop_unused_members(struct kw_watch_set *set) {
    set->pending++; /* closing a link can deliver the last replies */
    for (struct member **at = &set->members, *member; (member = *at);) {
        if (member->key_count > 0) {
            at = &member->next;
            continue;
        }
        *at = member->next;
        if (member->link && kw_link_is_closing(member->link)) {
            member->link->owner = NULL;
        } else if (member->link) {
            kw_watch_set_return_link(member->link, !set->is_spent || set->is_unsure);
        }
        kw_free(member);
    }
    set->pending--;
}

static void drop_members(struct kw_watch_set *set) {
    for (struct key *key = set->keys; key; key = key->next) assign(key, NULL);
    drop_unused_members(set);
    set->is_spent = set->is_unsure = false;
}

/* Returns false if nothing was sent. */
static bool send_command(struct kw_watch_set *set, const struct member *member, const struct kw_str *frame,
                         struct kw_internal_call *call) {
    bool sent =
        member && member->link && kw_internal_request_call_frame(member->link, frame->data, frame->len, call) == 0;
    set->pending += sent;
    return sent;
}

static void consume_reply(struct kw_watch_set *set, char *text) {
    KW_ASSERT(set->pending > 0);
    if (text && text[0] == '-' && !kw_key_locks_caused_error(text, strlen(text)))
        kw_server_refresh_topology(set->worker->server);
    kw_free(text);
    set->pending--;
    settle(set);
}

struct kw_link *kw_watch_set_link(const struct kw_watch_set *set, const struct kw_node *node) {
    const struct member *member = find_member(set, node);
    return member ? member->link : NULL;
}

unsigned kw_watch_set_ping(struct kw_watch_set *set, const struct kw_node *node, const struct kw_link *except,
                           struct kw_internal_call *call) {
    unsigned count = 0;
    for (struct member *member = set->members; member; member = member->next) {
        if (!member->link || member->link->node != node || member->link == except) continue;
        bool sent = kw_internal_request_call(member->link, call, "PING") == 0;
        count += sent;
        set->has_conflict |= !sent;
    }
    return count;
}

/* ---- Keys */

static struct kw_arg name_of(const struct key *key) {
    return (struct kw_arg){key->name.len ? key->name.data : "", key->name.len};
}

static void set_name(struct key *key, struct kw_arg name) {
    kw_str_clear(&key->name);
    kw_str_append(&key->name, name.data, name.len);
    key->slot = kw_slot_of_key(name.data, name.len);
}

static bool is_lost(const struct key *key) {
    const struct kw_link *link = key->member ? key->member->link : NULL;
    if (!link || key->set->is_spent || key->is_unchecked) return true;
    return link->node != kw_worker_owner(key->set->worker, key->slot) || kw_namespace_is_outdated(name_of(key));
}

static void on_watch_reply(struct kw_internal_call *call, char *text, size_t len KW_UNUSED) {
    struct key *key = KW_CONTAINER_OF(call, struct key, watch_call);
    if (!text || text[0] != '+') {
        assign(key, NULL);
        key->set->is_unsure |= key->set->is_spent; /* EXEC was sent before this reply, and does not cover the key */
    }
    consume_reply(key->set, text);
}

static void on_exists_reply(struct kw_internal_call *call, char *text, size_t len) {
    struct key *key = KW_CONTAINER_OF(call, struct key, exists_call);
    if (text && (text[0] == ':' || kw_resp_is_error(text, len, "NOPERM"))) {
        bool is_missing = kw_starts_with(text, len, ":0");
        key->is_unchecked = false;
        if (key->is_new)
            key->was_missing = is_missing;
        else
            key->set->has_conflict |= !is_missing;
    }
    consume_reply(key->set, text);
}

static struct key *add_key(struct kw_watch_set *set, struct kw_arg name) {
    struct key *key = kw_malloc(sizeof(*key));
    *key = (struct key){.set = set, .watch_call.on_reply = on_watch_reply, .exists_call.on_reply = on_exists_reply};
    set_name(key, name);
    set->bytes += sizeof(*key) + key->name.len;
    *set->keys_tail = key;
    set->keys_tail = &key->next;
    return key;
}

/* Only keys with a companion are spread over several links to one node. */
static void send_watch(struct key *key, const struct kw_arg *companion) {
    struct kw_watch_set *set = key->set;
    struct kw_node *node = kw_worker_owner(set->worker, key->slot);
    struct member *member = find_member(set, node);
    bool has_room = member && (!companion || member->key_count < KEYS_PER_LINK);
    struct kw_link *link = !has_room && node && !node->failed ? kw_link_pool_get_private(node, set->resp) : NULL;
    if (link) member = add_member(set, link);
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, companion != NULL, "WATCH %.*s", KW_ARG(name_of(key)));
    if (companion) kw_str_resp_bulk(&frame, companion->data, companion->len);
    assign(key, send_command(set, member, &frame, &key->watch_call) ? member : NULL);
    kw_str_deinit(&frame);
}

void kw_watch_set_add_read(struct kw_watch_set *set, const struct kw_arg *key, const struct kw_arg *companion) {
    send_watch(add_key(set, *key), companion);
}

void kw_watch_set_add(struct kw_watch_set *set, const struct kw_arg *key) {
    add_key(set, *key)->is_new = true;
}

void kw_watch_set_adopt(struct kw_watch_set *set, struct kw_link *link, const struct kw_str *keys, bool were_missing) {
    struct member *member = link ? add_member(set, link) : NULL;
    for (struct kw_resp_reader names = kw_resp_reader_over(keys->data, keys->len); kw_resp_peek(&names);) {
        struct key *key = add_key(set, kw_resp_take_string(&names));
        key->was_missing = were_missing;
        assign(key, member);
    }
}

struct kw_link *kw_watch_set_take_link(struct kw_watch_set *set, int *slot) {
    const struct key *first = set->keys;
    if (!first || kw_watch_set_has_changed(set)) return NULL;
    for (const struct key *key = first->next; key; key = key->next) {
        if (key->member != first->member || key->slot != first->slot) return NULL;
    }
    struct kw_link *link = first->member->link;
    first->member->link = NULL;
    link->owner = NULL;
    *slot = (int)first->slot;
    return link;
}

bool kw_watch_set_append_names(const struct kw_watch_set *set, struct kw_str *out) {
    bool were_missing = !set->has_conflict;
    for (const struct key *key = set->keys; key; key = key->next) {
        kw_str_resp_bulk(out, name_of(key).data, key->name.len);
        were_missing &= key->was_missing;
    }
    return were_missing;
}

size_t kw_watch_set_bytes(const struct kw_watch_set *set) {
    return set ? set->bytes : 0;
}

bool kw_watch_set_has_changed(const struct kw_watch_set *set) {
    for (const struct key *key = set->keys; key; key = key->next) {
        if (is_lost(key) || key->is_unproven) return true;
    }
    return set->has_conflict;
}

bool kw_watch_set_may_renew(const struct kw_watch_set *set) {
    for (const struct key *key = set->keys; key; key = key->next) {
        if (!key->was_missing && !key->is_new && is_lost(key)) return false;
    }
    return !set->has_conflict;
}

/* ---- Establishing and renewing */

bool kw_watch_set_is_overdue(struct kw_worker *worker, uint64_t start_us) {
    return kw_worker_now_us(worker) - start_us >= kw_request_timeout_us(worker) / 4 * 3;
}

static bool needs_watch(const struct key *key) {
    return (key->set->activity == RENEWING ? key->was_missing : key->is_new) && is_lost(key);
}

/*
 * EXISTS must follow WATCH. Otherwise, another client could create the key between the two, and neither would report
 * it. A node rejects EXISTS for a locked key, so it cannot miss a committed write that is yet to be applied.
 */
static void watch_and_check(struct key *key) {
    struct kw_str text = {0};
    if (kw_namespace_is_outdated(name_of(key))) {
        kw_namespace_append_current(name_of(key), &text);
        struct kw_resp_reader current = kw_resp_reader_over(text.data, text.len);
        set_name(key, kw_resp_take_string(&current));
        kw_str_clear(&text);
    }
    key->is_unchecked = true;
    key->is_unproven = !key->is_new;
    send_watch(key, NULL);
    kw_resp_command(&text, "EXISTS %.*s", KW_ARG(name_of(key)));
    (void)send_command(key->set, key->member, &text, &key->exists_call);
    kw_str_deinit(&text);
}

static void drop_proof(struct kw_watch_set *set) {
    kw_creation_check_free(set->proof);
    set->proof = NULL;
}

static void send_watches(struct kw_watch_set *set) {
    KW_ASSERT(set->pending == 0);
    drop_proof(set); /* it would not cover the time until the new watches begin */
    set->pending++;  /* a failure to send can deliver replies */
    if (set->is_spent) drop_members(set);
    for (struct key *key = set->keys; key; key = key->next) {
        if (needs_watch(key)) watch_and_check(key);
    }
    set->pending--;
    settle(set);
}

static bool may_continue(const struct kw_watch_set *set) {
    return kw_watch_set_may_renew(set) && !kw_watch_set_is_overdue(set->worker, set->start_us);
}

static bool should_retry(const struct kw_watch_set *set) {
    bool is_incomplete = false;
    for (const struct key *key = set->keys; key; key = key->next) {
        if (!needs_watch(key)) continue;
        const struct kw_node *node = kw_worker_owner(set->worker, key->slot);
        if (key->is_new && node && kw_link_login_refusal(node, true)) return false;
        is_incomplete = true;
    }
    return is_incomplete && may_continue(set);
}

static bool needs_proof(const struct kw_watch_set *set) {
    for (const struct key *key = set->keys; key; key = key->next) {
        if (key->is_unproven) return may_continue(set);
    }
    return false;
}

static void start_proof(struct kw_watch_set *set) {
    struct kw_str names = {0};
    size_t count = 0;
    for (const struct key *key = set->keys; key; key = key->next) {
        if (!key->is_unproven) continue;
        kw_str_resp_bulk(&names, name_of(key).data, key->name.len);
        count++;
    }
    set->proof = kw_creation_check_new(set->worker, &names, count, set->since_us);
    kw_str_deinit(&names);
}

static void poll_proof(struct kw_watch_set *set) {
    switch (kw_creation_check_verdict(set->proof)) {
    case KW_CREATION_PENDING: return;
    case KW_CREATION_NONE:
        for (struct key *key = set->keys; key; key = key->next) key->is_unproven = false;
        break;
    case KW_CREATION_POSSIBLE: set->has_conflict = true; break;
    case KW_CREATION_UNAVAILABLE: kw_server_refresh_topology(set->worker->server); break;
    }
    drop_proof(set);
}

static void free_timer(uv_handle_t *timer) {
    kw_free(timer);
}

/* Ends the activity. The callback may free the set. */
static void finish(struct kw_watch_set *set) {
    kw_watch_set_fn *fn = set->fn;
    void *ctx = set->ctx;
    for (struct key *key = set->keys; key; key = key->next) {
        /* If only EXISTS has failed, the watch is valid, but cannot be renewed. */
        if (key->is_new && key->is_unchecked) key->is_unchecked = key->was_missing = false;
        key->is_new = false;
    }
    bool is_confirmed = set->is_spent && !set->is_unsure && !set->has_conflict;
    bool unchanged = !set->freed && (set->activity == VALIDATING ? is_confirmed : !kw_watch_set_has_changed(set));
    if (set->timer) uv_close((uv_handle_t *)set->timer, free_timer);
    set->timer = NULL;
    drop_proof(set);
    set->fn = NULL;
    set->activity = IDLE;
    if (set->freed) {
        for (struct key *key = set->keys, *next; key; key = next) {
            next = key->next;
            kw_str_deinit(&key->name);
            kw_free(key);
        }
        kw_free(set);
    }
    if (fn) fn(ctx, unchanged);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_watch_set *set = timer->data;
    kw_worker_wake(set->worker); /* the loop would otherwise wait for I/O first */
    if (set->proof) poll_proof(set);
    if (should_retry(set)) {
        send_watches(set);
    } else if (needs_proof(set)) {
        if (!set->proof) start_proof(set);
        settle(set);
    } else {
        finish(set);
    }
}

static void start_timer(struct kw_watch_set *set, uint64_t delay_ms) {
    if (!set->timer) {
        set->timer = kw_malloc(sizeof(*set->timer));
        uv_timer_init(&set->worker->loop, set->timer);
        set->timer->data = set;
    }
    uv_timer_start(set->timer, on_timer, delay_ms, 0);
}

/* A renewal backs off even after it has succeeded, because a lock may reject its EXEC again. */
static void settle(struct kw_watch_set *set) {
    if (set->pending > 0 || (set->activity == IDLE && !set->freed)) return;
    bool backs_off = !set->freed && (set->activity == RENEWING || (set->activity == ESTABLISHING && should_retry(set)));
    bool is_proof_next = backs_off && !set->proof && !should_retry(set) && needs_proof(set);
    if (is_proof_next) {
        start_timer(set, 0);
    } else if (backs_off) {
        uint64_t delay_ms = 1 + (kw_worker_now_us(set->worker) - set->start_us) / 1000 / 16;
        start_timer(set, delay_ms < BACKOFF_MAX_MS ? delay_ms : BACKOFF_MAX_MS);
    } else {
        finish(set);
    }
}

static void set_callback(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx) {
    KW_ASSERT(!set->fn);
    set->fn = fn;
    set->ctx = ctx;
}

void kw_watch_set_establish(struct kw_watch_set *set, uint64_t start_us, kw_watch_set_fn *fn, void *ctx) {
    set_callback(set, fn, ctx);
    set->activity = ESTABLISHING;
    set->start_us = start_us;
    send_watches(set);
}

void kw_watch_set_renew(struct kw_watch_set *set, uint64_t since_us, uint64_t start_us, kw_watch_set_fn *fn,
                        void *ctx) {
    set_callback(set, fn, ctx);
    set->activity = RENEWING;
    set->since_us = since_us;
    set->start_us = start_us;
    start_timer(set, 0);
}

/* ---- Validating */

/* MULTI replies OK, and EXEC with an empty array or nil. */
static void on_exec_reply(struct kw_internal_call *call, char *text, size_t len) {
    struct kw_watch_set *set = KW_CONTAINER_OF(call, struct kw_watch_set, exec_call);
    if (!text || text[0] == '-')
        set->is_unsure = true;
    else if (text[0] != '+' && !kw_starts_with(text, len, "*0"))
        set->has_conflict = true;
    consume_reply(set, text);
}

static void send_exec(struct kw_watch_set *set, const struct member *member) {
    struct kw_str names = {0}, multi = {0}, exec = {0};
    for (const struct key *key = set->keys; key; key = key->next) {
        if (key->member == member) kw_str_resp_bulk(&names, name_of(key).data, key->name.len);
    }
    kw_str_append_text(&multi, KW_RESP_MULTI);
    if (member->link) kw_family_check_append_exec(member->link, &names, &exec);
    if (!send_command(set, member, &multi, &set->exec_call) || !send_command(set, member, &exec, &set->exec_call))
        set->is_unsure = true;
    kw_str_deinit(&names);
    kw_str_deinit(&multi);
    kw_str_deinit(&exec);
}

void kw_watch_set_validate(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx) {
    drop_unused_members(set);
    bool may_exec = !kw_watch_set_has_changed(set);
    for (const struct member *member = set->members; member && may_exec; member = member->next)
        may_exec = kw_family_check_may_exec(member->link);
    if (!may_exec) {
        fn(ctx, false); /* the intact watches stay, in case the others are renewed */
        return;
    }
    set->is_spent = true;
    for (const struct member *member = set->members; member; member = member->next) send_exec(set, member);
    set_callback(set, fn, ctx);
    set->activity = VALIDATING;
    settle(set);
}

void kw_watch_set_note_exec(struct kw_watch_set *set, bool is_conflict) {
    set->is_spent = set->is_unsure = true;
    set->has_conflict |= is_conflict;
}

/* ---- Lifetime */

struct kw_watch_set *kw_watch_set_new(struct kw_worker *worker, int resp) {
    struct kw_watch_set *set = kw_malloc(sizeof(*set));
    *set = (struct kw_watch_set){
        .exec_call.on_reply = on_exec_reply, .worker = worker, .keys_tail = &set->keys, .resp = resp};
    return set;
}

void kw_watch_set_free(struct kw_watch_set *set) {
    if (!set) return;
    drop_members(set);
    set->freed = true;
    settle(set);
}
