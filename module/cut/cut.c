/*
 * A command that passes the filter before `from_us` has arrived before T. The first later one waits until `until_us`,
 * and the offset is read before it runs. So every write after that offset gets its reply after T, and no write before
 * any node's offset can depend on it.
 *
 * The server replicates a command's effects together at its end. The offset is therefore never inside a transaction,
 * even if the filter sees another module's nested call.
 */
#include "module/cut/cut.h"

#include "base/raw_clock.h"
#include "module/families/families.h"
#include "module/lease/fence.h"
#include "module/lib/assert.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/context.h"
#include "module/server/info.h"

enum { WINDOW_MAX_US = 10 * 1000, LEAD_MAX_US = 10 * 1000 * 1000 };

static struct {
    uint64_t id;
    int64_t from_us, until_us, waited_us;
    bool is_taken;
    struct kw_replication_info position;
} cut;

bool kw_module_cut_is_scheduled;

/* A primary without a lease may have been replaced, and would then lack writes that precede T. */
static bool is_serving(void) {
    return !kw_fence_is_rejecting && !(rm.GetContextFlags(kw_context) & (RM_IS_REPLICA | RM_IS_LOADING));
}

void kw_module_cut_before_command(void) {
    KW_MODULE_ASSERT(kw_module_cut_is_scheduled && !cut.is_taken);
    int64_t now_us = kw_raw_clock_us();
    if (now_us < cut.from_us || kw_context_is_in_script()) return;
    kw_module_cut_is_scheduled = false;
    if (!is_serving() || kw_module_families_phase != KW_MOVE_SETTLED) return;

    cut.position = kw_server_info_replication(false);
    cut.is_taken = true;
    cut.waited_us = now_us < cut.until_us ? cut.until_us - now_us : 0;
    /* The wait is about one round trip, which is shorter than a sleep would be. */
    while (kw_raw_clock_us() < cut.until_us) continue;
}

static int schedule(rm_context *context, uint64_t id, rm_string **argv) {
    uint64_t from_us, until_us;
    if (!kw_string_to_number(argv[2], INT64_MAX, &from_us) || !kw_string_to_number(argv[3], INT64_MAX, &until_us))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (until_us < from_us || until_us - from_us > WINDOW_MAX_US)
        return rm.ReplyWithError(context, "ERR the window of a cut is at most 10 ms");
    int64_t lead_us = (int64_t)from_us - kw_raw_clock_us();
    if (lead_us <= 0) return rm.ReplyWithError(context, "TRYAGAIN the time of the cut has passed");
    if (lead_us > LEAD_MAX_US) return rm.ReplyWithError(context, "ERR a cut is at most 10 seconds ahead");

    cut = (typeof(cut)){.id = id, .from_us = (int64_t)from_us, .until_us = (int64_t)until_us};
    kw_module_cut_is_scheduled = true;
    return rm.ReplyWithSimpleString(context, "OK");
}

int kw_module_cut_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t id = 0;
    if (argc == 3 || argc > 4) return rm.WrongArity(context);
    if (argc > 1 && !kw_string_to_number(argv[1], INT64_MAX, &id)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (!is_serving()) return rm.ReplyWithError(context, "TRYAGAIN the node is not a primary with a lease");
    if (argc == 4) return schedule(context, id, argv);
    if (argc == 2 && (id != cut.id || !cut.is_taken))
        return rm.ReplyWithError(context, "TRYAGAIN the node has not made this cut");

    rm.ReplyWithArray(context, argc == 1 ? 2 : 5);
    rm.ReplyWithLongLong(context, kw_raw_clock_us());
    rm.ReplyWithLongLong(context, kw_atomic_migration_count_events());
    if (argc == 1) return RM_OK;
    rm.ReplyWithLongLong(context, cut.position.offset);
    rm.ReplyWithStringBuffer(context, cut.position.history, sizeof(cut.position.history));
    return rm.ReplyWithLongLong(context, cut.waited_us);
}
