/* Sends WATCH and the validating transaction to each node. A freed set lives on until all replies have arrived. */
#include "proxy/upstream/watch_set.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/command_writer.h"
#include "cluster/slot.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/upstream.h"

/* Redis compares each key of a WATCH with all that the client is watching, so a large read uses several links. */
enum { KEYS_PER_LINK = 100 };

struct member {
    struct member *next;
    struct kw_watch_set *set;
    struct kw_link *link; /* borrowed from its node's private links; NULL: it was lost */
    struct kw_str slots;  /* owned array of unsigned */
    struct kw_str keys;   /* owned; the watched names, as bulk strings */
};

struct kw_watch_set {
    struct kw_internal_call call; /* gets all replies */
    struct kw_worker *worker;
    struct member *members; /* owned */
    struct kw_str names;    /* owned */
    kw_watch_set_fn *fn;
    void *ctx;
    unsigned pending;
    int resp;
    bool changed, validated, freed;
};

static void settle(struct kw_watch_set *set) {
    kw_watch_set_fn *fn = set->fn;
    void *ctx = set->ctx;
    bool unchanged = !set->changed;
    if (set->pending > 0) return;
    set->fn = NULL;
    if (set->freed) kw_free(set);
    if (fn) fn(ctx, unchanged);
}

/* WATCH and MULTI reply OK, and EXEC replies with an empty array. */
static void on_reply(struct kw_internal_call *call, char *text, size_t len KW_UNUSED) {
    struct kw_watch_set *set = KW_CONTAINER_OF(call, struct kw_watch_set, call);
    set->changed |= !text || (text[0] != '+' && strncmp(text, "*0", 2) != 0);
    if (text && text[0] == '-') kw_server_refresh_topology(set->worker->server);
    kw_free(text);
    set->pending--;
    settle(set);
}

static void send_command(struct member *member, const char *frame, size_t len) {
    bool sent = member->link && kw_link_send_call(member->link, frame, len, &member->set->call) == 0;
    member->set->pending += sent;
    member->set->changed |= !sent;
}

static void on_lost(struct kw_link *link) {
    struct member *member = link->owner_ref;
    member->link = NULL;
    member->set->changed = true;
}

static const struct kw_link_owner link_owner = {.lost = on_lost};

struct kw_watch_set *kw_watch_set_new(struct kw_worker *worker, int resp) {
    struct kw_watch_set *set = kw_malloc(sizeof(*set));
    *set = (struct kw_watch_set){.call = {.on_reply = on_reply}, .worker = worker, .resp = resp};
    return set;
}

void kw_watch_return_link(struct kw_link *link, bool is_watching) {
    static const char unwatch[] = "*1\r\n$7\r\nUNWATCH\r\n";
    link->owner = NULL;
    link->owner_ref = NULL;
    if (is_watching && kw_link_send_internal(link, NULL, unwatch, sizeof(unwatch) - 1)) {
        kw_link_close(link, "out of memory");
    } else {
        kw_link_put_private(link);
    }
}

void kw_watch_set_free(struct kw_watch_set *set) {
    if (!set) return;
    set->pending++; /* closing a link can deliver the last replies */
    while (set->members) {
        struct member *member = set->members;
        set->members = member->next;
        if (member->link && kw_link_is_closing(member->link)) {
            member->link->owner = NULL;
        } else if (member->link) {
            kw_watch_return_link(member->link, !set->validated || set->changed);
        }
        kw_str_deinit(&member->slots);
        kw_str_deinit(&member->keys);
        kw_free(member);
    }
    kw_str_deinit(&set->names);
    set->freed = true;
    set->pending--;
    settle(set);
}

static struct member *find_member(const struct kw_watch_set *set, const struct kw_node *node) {
    struct member *member = set->members;
    while (member && !(member->link && member->link->node == node)) member = member->next;
    return member;
}

static struct member *add_member(struct kw_watch_set *set, struct kw_link *link) {
    struct member *member = kw_malloc(sizeof(*member));
    *member = (struct member){.next = set->members, .set = set, .link = link};
    link->owner = &link_owner;
    link->owner_ref = member;
    return set->members = member;
}

void kw_watch_set_adopt(struct kw_watch_set *set, struct kw_link *link, unsigned slot, const struct kw_str *keys) {
    struct member *member = add_member(set, link);
    kw_str_append(&member->slots, &slot, sizeof(slot));
    kw_str_append(&member->keys, keys->data, keys->len);
}

void kw_watch_set_add(struct kw_watch_set *set, const struct kw_arg *key, const struct kw_arg *companion) {
    unsigned slot = kw_slot_of_key(key->data, key->len);
    struct kw_node *node = kw_worker_owner(set->worker, slot);
    struct member *member = find_member(set, node);
    bool has_room = member && (!companion || member->slots.len < KEYS_PER_LINK * sizeof(slot));
    struct kw_link *link = !has_room && node && !node->failed ? kw_link_get_private(node, set->resp) : NULL;
    if (link) member = add_member(set, link);
    if (!member) {
        set->changed = true;
        return;
    }
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, companion != NULL, "WATCH %.*s", KW_ARG(*key));
    if (companion) kw_str_resp_bulk(&frame, companion->data, companion->len);
    send_command(member, frame.data, frame.len);
    kw_str_append(&member->slots, &slot, sizeof(slot));
    kw_str_resp_bulk(&member->keys, key->data, key->len);
    kw_str_deinit(&frame);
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
        bool sent = kw_link_call_command(member->link, call, "PING") == 0;
        count += sent;
        set->changed |= !sent;
    }
    return count;
}

void kw_watch_set_wait(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx) {
    KW_ASSERT(!set->fn);
    set->fn = fn;
    set->ctx = ctx;
    settle(set);
}

void kw_watch_set_swap_names(struct kw_watch_set *set, struct kw_str *names) {
    struct kw_str kept = set->names;
    set->names = *names;
    *names = kept;
}

bool kw_watch_set_has_changed(const struct kw_watch_set *set) {
    for (const struct member *member = set->members; member && !set->changed; member = member->next) {
        for (size_t i = 0; i < member->slots.len / sizeof(unsigned); i++) {
            if (kw_worker_owner(set->worker, ((const unsigned *)member->slots.data)[i]) != member->link->node)
                return true;
        }
    }
    return set->changed;
}

void kw_watch_set_validate(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx) {
    set->changed = kw_watch_set_has_changed(set);
    for (const struct member *member = set->members; member && !set->changed; member = member->next)
        set->changed = !kw_family_check_may_exec(member->link);
    set->validated = !set->changed;
    for (struct member *member = set->members; member && set->validated; member = member->next) {
        struct kw_str exec = {0};
        if (member->link) kw_family_check_append_exec(member->link, &member->keys, &exec);
        send_command(member, KW_RESP_MULTI, strlen(KW_RESP_MULTI));
        send_command(member, exec.data, exec.len);
        kw_str_deinit(&exec);
    }
    kw_watch_set_wait(set, fn, ctx);
}
