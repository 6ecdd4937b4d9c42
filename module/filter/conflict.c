/*
 * Decides whether a command conflicts with a lock (txn/node/lock_index.h, batch/node/part_index.h) or with the fence
 * (lease/fence.h), and rewrites it into one that fails. docs/internals/module.md lists the rejected commands and their
 * errors.
 */
#include "module/filter/conflict.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/module_version.h"
#include "module/batch/node/part_index.h"
#include "module/filter/filter.h"
#include "module/filter/request.h"
#include "module/lease/fence.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/mover/followed_keys.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/client.h"
#include "module/server/context.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/rejection.h"

/* ---- Conflicts */

static void reserve(struct kw_filter_request *r, int slot) {
    r->effects.reserves = true;
    r->effects.reserved_slot = slot;
}

static bool node_has_locks(void) {
    return kw_lock_index_slot_count > 0 || kw_part_index_has_locks();
}

/* The lock of a key that is copied in parts stops only writers. */
static bool is_locked_by_transaction(const struct kw_filter_request *r, int slot, rm_string *key) {
    bool in_script = kw_context_is_in_script();
    if (r->kind != WHOLE_SLOT && !in_script && !kw_lock_index_has_key(slot, key)) return false;
    const struct kw_server_command *info = kw_server_catalog_find_at(r->command, 0);
    if (!info || kw_text_is(info->name, "migrate")) return true;
    struct kw_key_use use = {.spans_tag = r->kind == WHOLE_SLOT};
    use.only_reads = use.spans_tag
                         ? kw_text_contains(info->name, "_ro")
                         : !info->may_replicate && (in_script || (r->kind == ORDINARY && !info->is_from_module));
    use.reads_ttl = use.spans_tag || kw_text_contains(info->name, "ttl") || kw_text_contains(info->name, "expire");
    if (kw_lock_index_transaction_hash(slot).len) return !kw_lock_index_tolerates(slot, kw_text_of(key), use);
    return use.spans_tag || !use.only_reads || !kw_followed_keys_contain(kw_text_of(key));
}

/* Another module's flags are not trusted. */
static bool may_write(const struct kw_filter_request *r) {
    const struct kw_server_command *info = kw_server_catalog_find_at(r->command, 0);
    if (!info || info->is_from_module) return true;
    return r->kind == WHOLE_SLOT ? !kw_text_contains(info->name, "_ro") : info->may_replicate;
}

/* A part has committed when its scripts run, so a transaction's lock on another key of the slot must not stop them. */
static bool is_locked(const struct kw_filter_request *r, int slot, rm_string *key) {
    if (kw_part_index_has_slot(slot)) {
        bool writes = may_write(r);
        if (kw_part_index_is_own_key(slot, kw_text_of(key), writes)) return false;
        if (kw_part_index_has_key(slot, kw_text_of(key), writes, r->kind == WHOLE_SLOT)) return true;
        if (kw_text_is(r->name, "migrate")) return true;
    }
    return kw_lock_index_has_slot(slot) && is_locked_by_transaction(r, slot, key);
}

static bool keys_conflict(struct kw_filter_request *r) {
    int count = 0;
    int *positions = kw_server_catalog_keys(r->argv, r->argc, &count);
    if (count == KW_UNKNOWN_KEYS && r->multi) r->multi->needs_node = true;
    if (!positions) return count == KW_UNKNOWN_KEYS && (kw_fence_is_rejecting || node_has_locks());
    for (int i = 0; i < count && r->slot == KW_NO_SLOT; i++) {
        rm_string *key = r->argv[positions[i]];
        int slot = kw_key_slot(kw_text_of(key));
        if (r->multi && r->multi->slot == KW_NO_SLOT) r->multi->slot = slot;
        if (kw_fence_is_rejecting || is_locked(r, slot, key)) r->slot = slot;
    }
    rm.Free(positions);
    if (r->slot == KW_NO_SLOT) return false;
    if (kw_text_is(kw_text_of(r->argv[0]), "migrate")) reserve(r, r->slot);
    return true;
}

static bool setslot_conflicts(struct kw_filter_request *r) {
    uint64_t slot;
    if (r->argc < 4 || !kw_text_is(kw_text_of(r->argv[1]), "setslot") ||
        !kw_string_to_number(r->argv[2], KW_SLOT_COUNT - 1, &slot) || !kw_text_is(kw_text_of(r->argv[3]), "migrating"))
        return false;
    if (r->multi) r->multi->needs_node = true;
    if (kw_lock_index_transaction_hash((int)slot).len == 0 && !kw_part_index_has_slot((int)slot)) return false;
    r->slot = (int)slot;
    reserve(r, r->slot);
    return true;
}

static bool flush_conflicts(struct kw_filter_request *r) {
    if (r->multi) r->multi->needs_node = true;
    if (r->multi || node_has_locks()) reserve(r, KW_NO_SLOT);
    return node_has_locks();
}

static bool exec_conflicts(struct kw_filter_request *r) {
    /* Redis 7.0 does not tell whose EXEC this is. Unless a tag names the slot, the proxy watches the lock hash. */
    if (!r->multi)
        return r->tag_slot != KW_NO_SLOT &&
               (kw_lock_index_has_slot(r->tag_slot) || kw_part_index_has_slot(r->tag_slot));
    int slot = r->multi->slot;
    if (slot != KW_NO_SLOT && kw_lock_index_changed_since(slot, r->multi->lock_changes)) r->slot = slot;
    if (slot != KW_NO_SLOT && kw_part_index_changed_since(slot, r->multi->part_changes)) r->slot = slot;
    return r->slot != KW_NO_SLOT || (r->multi->needs_node && node_has_locks());
}

/* A primary without a lease must not use its keys, or give slots to itself. */
static bool fence_conflicts(struct kw_filter_request *r) {
    if (r->kind == EXEC) return r->multi && (r->multi->slot != KW_NO_SLOT || r->multi->needs_node);
    if (r->kind == FLUSH) return !r->has_entered; /* the leader empties a replaced primary from a script */
    if (r->kind == CLUSTER) return r->argc > 1 && kw_text_is(kw_text_of(r->argv[1]), "setslot");
    return r->kind != WATCH && keys_conflict(r);
}

/* Returns true if the command conflicts with a lock, or with the fence, which acts like a lock on every key. */
static bool conflicts(struct kw_filter_request *r) {
    if (kw_fence_is_rejecting) return fence_conflicts(r);
    switch (r->kind) {
    case ORDINARY:
    case WHOLE_SLOT:
    case SPUBLISH:
    case BLOCKING: return (node_has_locks() || (r->multi && r->multi->slot == KW_NO_SLOT)) && keys_conflict(r);
    case CLUSTER: return setslot_conflicts(r);
    case FLUSH: return flush_conflicts(r);
    case EXEC: return exec_conflicts(r);
    default: return false;
    }
}

/* ---- Rejections */

static void reject(struct kw_filter_request *r, bool from_script) {
    KW_MODULE_ASSERT(r->kind != MULTI && r->kind != DISCARD && r->argc == rm.CommandFilterArgsCount(r->command));
    /* KW.LOCKED needs no login, so it would show anyone which keys are locked. */
    bool needs_login = rm.CommandFilterGetClientId && !kw_server_client_has_logged_in(r->command, r->multi);
    char name[32];
    snprintf(name, sizeof(name), needs_login ? "KW.LOCKED.DEFAULT" : "KW.LOCKED");
    if (needs_login) r->multi = NULL; /* the server has refused its MULTI, if any */
    if (r->kind == EXEC) {
        /* With an extra argument, EXEC discards the transaction. While a script runs, EXEC fails anyway. */
        if (!from_script) rm.CommandFilterArgInsert(r->command, 1, kw_string_new(KW_TEXT("LOCKED")));
        return;
    }
    if (r->is_large && !from_script && !r->multi) {
        rm.CommandFilterArgInsert(r->command, 0, kw_string_new(KW_TEXT(KW_LARGE_TAG)));
        rm.CommandFilterArgInsert(r->command, 0, kw_string_new((struct kw_text){name, strlen(name)}));
        return;
    }
    /*
     * Inside MULTI, KW.LOCKED would be queued and the other commands would run, so an error must abort them all. Redis
     * 7.0 does not tell which client is inside one. On later servers, the new name must be that of a registered
     * command.
     */
    bool is_unknown = !from_script && !rm.CommandFilterGetClientId && (!kw_fence_is_rejecting || r->may_have_multi);
    if (!from_script && r->multi)
        snprintf(name, sizeof(name), kw_fence_is_rejecting ? "KW.LOCKED.NO-LEASE" : "KW.LOCKED.MULTI");
    if (is_unknown) snprintf(name, sizeof(name), "KW.LOCKED:%" PRIu64, kw_rejection_last(KW_NO_SLOT));
    for (int i = r->argc - 1; i > 0; i--) rm.CommandFilterArgDelete(r->command, i);
    kw_argument_replace(r->command, 0, (struct kw_text){name, strlen(name)});
    if (is_unknown && kw_fence_is_rejecting)
        rm.CommandFilterArgInsert(r->command, 1, kw_string_new(KW_TEXT(KW_NO_LEASE))); /* it is quoted */
}

bool kw_filter_conflict_reject(struct kw_filter_request *r) {
    /* Without its MULTI, a transaction's commands would run one by one. Without its DISCARD, it would stay open. */
    if (r->kind == MULTI || r->kind == DISCARD) return false;
    if (!r->is_blocked && !conflicts(r) && !r->overtakes) return false;

    /* The replication stream and the stream of an atomic slot import must be applied, whatever is locked. */
    int flags = rm.GetContextFlags(kw_context);
    if (flags & (RM_IS_REPLICA | RM_IS_LOADING) && !r->is_blocked) return false;
    if (r->slot != KW_NO_SLOT && !kw_atomic_migration_slot_is_served(r->slot)) return false;

    const int slots[] = {r->slot, r->tag_slot, r->multi ? r->multi->slot : KW_NO_SLOT};
    if (rm.CommandFilterGetClientId) {
        r->effects.is_rejected = true;
        r->effects.tag_connection = r->tag_connection;
        memcpy(r->effects.rejected_slots, slots, sizeof(slots));
    } else {
        /* Redis 7.0 reports the unknown command without checking the login. */
        kw_rejection_count_in(slots, KW_ARRAY_LEN(slots), r->tag_connection);
    }
    reject(r, flags & RM_IN_SCRIPT);
    return true;
}
