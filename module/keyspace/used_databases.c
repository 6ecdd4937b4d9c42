/*
 * Lets INFO, DBSIZE and RANDOMKEY skip the numbered databases that have no keys here, which would cost one or two
 * commands each (lua/scripts/database/node_keys.lua). It covers the databases that are stored in one slot. It may
 * report an empty database, but never omits one that has keys.
 *
 * A key is either loaded, or named by a write that passes the filter. That includes a script's calls, the replication
 * stream and both kinds of slot migration. Looking at the name there is much cheaper than a keyspace event per new key.
 * The filter sees a command before it is queued or blocked, so it may run at any later time. A database therefore
 * counts as used until the process exits.
 */
#include "module/keyspace/used_databases.h"

#include <stdio.h>

#include "base/database_tags.h"
#include "module/lease/fence.h"
#include "module/lib/internal_keys.h"
#include "module/lib/reply.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/context.h"

enum { MAX_SEARCHED_KEYS = 10000 }; /* per slot */

enum { DATABASES = KW_LAST_DATABASE + 1 };

/* Bit n stands for database n. */
static unsigned used;
static unsigned unsearched; /* its slot may have loaded keys */

void kw_used_databases_note_name(struct kw_text name) {
    struct kw_text rest = name;
    uint64_t number;
    if (!kw_text_skip(&rest, "{db") || !kw_text_read_number(&rest, DATABASES - 1, &number) || number == 0) return;
    if (!(used >> number & 1) && kw_text_skip(&name, kw_database_tags_of((unsigned)number)->prefix))
        used |= 1U << number;
}

/* The commands in an append-only file bypass the filter and raise no event for a loaded key. */
void kw_used_databases_on_loading(void) {
    unsearched = (1U << DATABASES) - 2;
}

/* Returns the unsearched databases whose keys a command could see. A server hides some slots that it does not serve. */
static unsigned searchable(void) {
    unsigned found = 0;
    for (unsigned number = 1; unsearched >> number; number++)
        if (unsearched >> number & 1 && kw_atomic_migration_slot_is_served(kw_database_tags_of(number)->slot))
            found |= 1U << number;
    return found;
}

static bool may_have_keys(unsigned number) {
    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "cll", "GETKEYSINSLOT",
                              (long long)kw_database_tags_of(number)->slot, (long long)MAX_SEARCHED_KEYS);
    struct kw_text names = kw_server_call_peek(reply);
    struct kw_reply_token head = kw_reply_head(names);
    bool is_complete = head.type == '*' && head.children < MAX_SEARCHED_KEYS;
    char line[16]; /* a name starts a line */
    snprintf(line, sizeof(line), "\n%s", kw_database_tags_of(number)->prefix);
    bool found = !is_complete || kw_text_contains(names, line);
    if (reply) rm.FreeCallReply(reply);
    return found;
}

/* A replica waits for its promotion, because it cannot tell which slots an import hides. */
void kw_used_databases_tick(void) {
    if (!unsearched || kw_context_is_busy() || kw_context_is_replica()) return;
    if (!(rm.GetContextFlags(kw_context) & RM_IS_CLUSTER)) return;
    unsigned due = searchable();
    for (unsigned number = 1; due >> number; number++)
        if (due >> number & 1 && may_have_keys(number)) used |= 1U << number;
    unsearched &= ~due;
}

/* A large database is counted by its slot, so the scripts also need the numbers of those slots. */
static void print_internal_keys(rm_info_context *info) {
    long long total = kw_internal_keys_count(KW_NO_SLOT);
    if (total == 0) return;
    rm.InfoAddFieldLongLong(info, "internal_keys", total);
    for (unsigned number = 1; number < DATABASES; number++) {
        int slot = (int)kw_database_tags_of(number)->slot;
        if (kw_internal_keys_count(slot) == 0) continue;
        char name[sizeof("copies_in_slot_-2147483648")];
        snprintf(name, sizeof(name), "copies_in_slot_%d", slot);
        rm.InfoAddFieldLongLong(info, name, kw_internal_keys_count(slot));
    }
}

/* A primary without a lease reports nothing, so that the scripts run the commands that it rejects. */
void kw_used_databases_print_info(rm_info_context *info, long long hidden_keys) {
    if (kw_fence_is_rejecting || rm.InfoAddSection(info, "databases") != RM_OK) return;
    if (hidden_keys >= 0) rm.InfoAddFieldLongLong(info, "hidden_keys", hidden_keys);
    print_internal_keys(info);
    rm.InfoAddFieldLongLong(info, "used_databases", used | searchable());
}
