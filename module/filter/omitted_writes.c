/*
 * Detects the writes that a server leaves out of the stream of an atomic slot migration, so that the source does not
 * hand over their slot (module/migration/handover_guard.c). The server acknowledges and replicates such a write, but
 * does not know its slot, so the target never gets it. findings/atomic-migration-omits-writes.sh shows both cases:
 *
 *   - MSETEX, on Redis and on Valkey.
 *   - On Valkey, any write that follows a script in the same MULTI. The script's first call clears the transaction's
 *     slot. The calls of scripts are not affected, because each has its own slot. The proxy builds such transactions
 *     too, from pipelines that contain a script.
 *
 * A write counts even if it then fails, or if its client has not logged in. That only makes a migration slower.
 */
#include "module/filter/omitted_writes.h"

#include "module/filter/request.h"
#include "module/lib/key.h"
#include "module/migration/handover_guard.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/catalog.h"

static bool is_script(const struct kw_filter_request *r) {
    bool sorts = kw_text_is(r->name, "sort") || kw_text_is(r->name, "sort_ro");
    return r->kind == WHOLE_SLOT && !sorts && !kw_text_is(r->name, "migrate");
}

/* Another module's command can replicate writes without declaring that. */
static bool may_write(const struct kw_filter_request *r) {
    const struct kw_server_command *info = kw_server_catalog_find_at(r->command, 0);
    return !info || info->may_replicate || (info->is_from_module && !info->is_own);
}

void kw_omitted_writes_check_transaction(const struct kw_filter_request *r) {
    struct kw_pending_multi *multi = r->multi;
    if (r->kind == EXEC) {
        /* Without a record, the MULTI may be older than the module, and nothing is known about its commands. */
        bool has_slot = multi && !multi->needs_node;
        if (!multi || multi->has_omitted_write)
            kw_handover_guard_note_omitted_write(has_slot ? multi->slot : KW_NO_SLOT);
    } else if (is_script(r)) {
        multi->has_script = true;
    } else if (!multi->has_omitted_write) {
        multi->has_omitted_write =
            kw_text_is(r->name, "msetex") ||
            (multi->has_script && kw_atomic_migration_omits_writes_after_script() && may_write(r));
    }
}

/* MSETEX numkeys key value [key value ...] [option ...]. Valkey does not check that the keys share a slot. */
void kw_omitted_writes_check_command(rm_command *command) {
    int argc = rm.CommandFilterArgsCount(command);
    if (argc < 4 || !kw_argument_is(command, 0, "msetex")) return;
    uint64_t keys;
    if (!kw_text_to_number(kw_argument(command, 1), INT32_MAX, &keys)) keys = INT32_MAX;
    for (int at = 2; at < argc && keys > 0; at += 2, keys--)
        kw_handover_guard_note_omitted_write(kw_key_slot(kw_argument(command, at)));
}
