/* Keeps the failed steps as a mask. INFO shows it to the health checks, and main.c decides when a danger is over. */
#include "module/server/safety.h"

#include <string.h>

#include "module/lib/assert.h"
#include "module/server/call.h"

static unsigned failed_steps;

bool kw_safety_has_failed(enum kw_safety_step step) {
    return failed_steps & (1U << step);
}

void kw_safety_report(enum kw_safety_step step, bool has_failed) {
    if (has_failed == kw_safety_has_failed(step)) return;
    failed_steps ^= 1U << step;
    const char *text = kw_safety_describe(step);
    if (has_failed)
        rm.Log(kw_context, "warning", "A safety step has failed: This node %s", text);
    else
        rm.Log(kw_context, "notice", "Resolved: This node %.*s.", (int)strcspn(text, "."), text);
}

bool kw_safety_check_call(enum kw_safety_step step, rm_reply *reply) {
    if (kw_server_call_succeeded(reply, kw_safety_has_failed(step) ? NULL : "run a safety step")) return true;
    kw_safety_report(step, true);
    return false;
}

void kw_safety_print_info(rm_info_context *info) {
    /* Nothing shows that the module's state is sound again, so only a restart clears this. */
    kw_safety_report(KW_SAFETY_ASSERTION, kw_module_assert_failures > 0);
    rm.InfoAddFieldLongLong(info, "failed_assertions", kw_module_assert_failures);
    rm.InfoAddFieldLongLong(info, "failed_safety_steps", failed_steps);
}
