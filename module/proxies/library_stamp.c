/*
 * A command can run long after the filter has seen it: inside MULTI, or after a pause. Until neither is possible, each
 * query therefore gets a new stamp. Stamps are random, so those of other nodes and earlier processes do not match.
 */
#include "module/proxies/library_stamp.h"

#include "base/module_version.h"
#include "module/lease/fence.h"
#include "module/server/argument.h"
#include "module/server/client.h"
#include "module/server/pause.h"

static bool may_change = true;
static uint64_t stamp;

/* A LOAD without REPLACE only adds functions, and a proxy always lists the libraries for a function that it lacks. */
void kw_library_stamp_on_command(rm_string *const *argv, int argc) {
    if (argc < 2) return;
    struct kw_text action = kw_text_of(argv[1]);
    if (kw_text_is(action, "list") || kw_text_is(action, "stats") || kw_text_is(action, "dump")) return;
    may_change |= !kw_text_is(action, "load") || argc > 3;
}

void kw_library_stamp_invalidate(void) {
    may_change = true;
}

int kw_library_stamp_command(rm_context *context, rm_string **argv KW_UNUSED, int argc) {
    if (argc != 1) return rm.WrongArity(context);
    /* A replaced primary has missed the changes since. */
    if (kw_fence_is_rejecting) return rm.ReplyWithError(context, "LOADING " KW_NO_LEASE);
    if (may_change) {
        rm.GetRandomBytes((unsigned char *)&stamp, sizeof(stamp));
        may_change = kw_server_pause_has_postponed() || kw_server_client_list_may_have_multi();
    }
    return rm.ReplyWithLongLong(context, (long long)(stamp >> 2) + 1);
}
