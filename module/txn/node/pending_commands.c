/*
 * Open transactions and blocked clients. The server does not filter a command again when EXEC runs it or when its
 * client wakes up, so the module remembers what such commands will touch.
 *
 * The module is not told when a blocked client is served. A waiter therefore stays listed until its client sends
 * another command or disconnects. That is harmless: CLIENT UNBLOCK ignores a client that is not blocked.
 */
#include "module/txn/node/pending_commands.h"

#include "module/batch/node/part_index.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/client.h"
#include "module/server/pause.h"
#include "module/txn/node/lock_index.h"

struct client {
    uint64_t id;
    bool in_multi;
    struct kw_pending_multi multi;
    rm_string **keys; /* of the blocking command; NULL if the client is not a waiter */
    int key_count;
    bool has_destination; /* keys[1] is pushed to */
    int slot;
    struct client *previous, *next; /* among the waiters of the slot */
};

int kw_pending_commands_clients;
uint32_t kw_pending_commands_buckets[KW_PENDING_COMMANDS_BUCKETS];

static rm_dict *clients; /* by ID */
static struct { struct client *oldest, *newest; } waiters[KW_SLOT_COUNT];

void kw_pending_commands_init(void) {
    clients = rm.CreateDict(NULL);
}

static struct client *find_client(uint64_t id) {
    return kw_pending_commands_may_exist(id) ? rm.DictGetC(clients, &id, sizeof(id), NULL) : NULL;
}

static struct client *find_or_add_client(uint64_t id) {
    struct client *c = find_client(id);
    if (c) return c;
    c = rm.Calloc(1, sizeof(*c));
    c->id = id;
    rm.DictSetC(clients, &id, sizeof(id), c);
    kw_pending_commands_clients++;
    kw_pending_commands_buckets[id % KW_PENDING_COMMANDS_BUCKETS]++;
    return c;
}

/* Frees the client unless it has an open transaction. */
static void remove_waiter(struct client *c) {
    if (c->keys) {
        *(c->previous ? &c->previous->next : &waiters[c->slot].oldest) = c->next;
        *(c->next ? &c->next->previous : &waiters[c->slot].newest) = c->previous;
        for (int i = 0; i < c->key_count; i++) rm.FreeString(NULL, c->keys[i]);
        rm.Free(c->keys);
        c->keys = NULL;
    }
    if (c->in_multi) return;
    KW_MODULE_ASSERT(kw_pending_commands_clients > 0 && kw_pending_commands_may_exist(c->id));
    kw_pending_commands_clients--;
    kw_pending_commands_buckets[c->id % KW_PENDING_COMMANDS_BUCKETS]--;
    rm.DictDelC(clients, &c->id, sizeof(c->id), NULL);
    rm.Free(c);
}

void kw_pending_commands_forget(uint64_t id) {
    struct client *c = find_client(id);
    if (!c) return;
    c->in_multi = false;
    remove_waiter(c);
}

struct kw_pending_multi *kw_pending_commands_find_multi(uint64_t id) {
    struct client *c = find_client(id);
    return c && c->in_multi ? &c->multi : NULL;
}

void kw_pending_commands_begin_multi(uint64_t id) {
    struct client *c = find_or_add_client(id);
    if (c->in_multi) {
        /* The server rejects either this MULTI or the previous one, so the recorded slot may be wrong. */
        c->multi.needs_node = true;
        return;
    }
    c->in_multi = true;
    c->multi = (struct kw_pending_multi){.lock_changes = kw_lock_index_count_changes(),
                                         .part_changes = kw_part_index_count_changes(),
                                         .slot = KW_NO_SLOT,
                                         .message_slot = KW_NO_SLOT};
}

void kw_pending_commands_set_blocking(uint64_t id, rm_string **argv, int argc) {
    struct client *c = find_client(id);
    if (c) remove_waiter(c);
    int count = 0;
    int *positions = argc > 0 ? kw_server_catalog_keys(argv, argc, &count) : NULL;
    if (!positions) return;

    if (count > 0) {
        c = find_or_add_client(id);
        c->keys = rm.Calloc((size_t)count, sizeof(*c->keys));
        c->key_count = count;
        for (int i = 0; i < count; i++) c->keys[i] = kw_string_new(kw_text_of(argv[positions[i]]));
        struct kw_text name = kw_text_of(argv[0]);
        c->has_destination = kw_text_is(name, "blmove") || kw_text_is(name, "brpoplpush");
        c->slot = kw_key_slot(kw_text_of(c->keys[0]));
        c->next = NULL;
        c->previous = waiters[c->slot].newest;
        *(c->previous ? &c->previous->next : &waiters[c->slot].oldest) = c;
        waiters[c->slot].newest = c;
    }
    rm.Free(positions);
}

static bool uses_key(const struct client *c, struct kw_text key, bool as_destination) {
    for (int i = 0; i < c->key_count; i++) {
        bool is_destination = c->has_destination && i == 1;
        if (is_destination == as_destination && kw_text_equals(kw_text_of(c->keys[i]), key)) return true;
    }
    return false;
}

static bool is_blocked(const struct client *c) {
    rm_client_info info = {.version = 1};
    return rm.GetClientInfoById(&info, c->id) == RM_OK && info.flags & RM_CLIENT_BLOCKED;
}

bool kw_pending_commands_has_slot(int slot) {
    return kw_pending_commands_clients > 0 && waiters[slot].newest;
}

bool kw_pending_commands_has_blocked(int slot) {
    for (const struct client *c = waiters[slot].newest; c; c = c->previous)
        if (is_blocked(c)) return true;
    return false;
}

bool kw_pending_commands_has_waiter(struct kw_text key) {
    for (const struct client *c = waiters[kw_key_slot(key)].newest; c; c = c->previous)
        if (uses_key(c, key, false) && is_blocked(c)) return true;
    return false;
}

/* Returns 1 if the client was blocked, 0 if it was not, and -1 on failure. May free the client. */
static long long unblock_waiter(rm_context *context, struct client *c) {
    /* A client that is not blocked has been served, unless its command has yet to run: KW.BLOCKING arrives ahead of
     * the command, and a pause postpones it. */
    bool may_block_later = !rm.CommandFilterGetClientId || kw_server_pause_has_postponed();
    long long unblocked =
        kw_server_call_integer(rm.Call(context, "CLIENT", "clc", "UNBLOCK", (long long)c->id, "ERROR"), -1);
    if (unblocked > 0 || (unblocked == 0 && !may_block_later)) remove_waiter(c);
    return unblocked;
}

long long kw_pending_commands_unblock(rm_context *context, struct kw_text key, bool as_destination) {
    long long count = 0;
    for (struct client *c = waiters[kw_key_slot(key)].oldest, *next; c; c = next) {
        next = c->next;
        long long unblocked = uses_key(c, key, as_destination) ? unblock_waiter(context, c) : 0;
        if (unblocked < 0) return -1;
        count += unblocked;
    }
    return count;
}

long long kw_pending_commands_unblock_all(rm_context *context, bool (*test)(struct kw_text key)) {
    long long count = 0;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        for (struct client *c = waiters[slot].oldest, *next; c; c = next) {
            int key = 0;
            next = c->next;
            while (key < c->key_count && !test(kw_text_of(c->keys[key]))) key++;
            long long unblocked = key < c->key_count ? unblock_waiter(context, c) : 0;
            if (unblocked < 0) return -1;
            count += unblocked;
        }
    }
    return count;
}
