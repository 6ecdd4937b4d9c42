/*
 * Keeps the promotion script from yielding. The node would use the cluster bus meanwhile, and could announce slots that
 * the script has yet to correct. Their owner would then delete its keys.
 */
#include "module/lease/yield_guard.h"

#include "module/lib/text.h"
#include "module/server/argument.h"
#include "module/server/script_access.h"
#include "module/server/settings.h"

static int handover_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    struct kw_text action = kw_text_of(argv[1]);
    bool prevents = kw_text_is(action, "noyield");
    if (!prevents && !kw_text_is(action, "yield")) return rm.ReplyWithError(context, "ERR syntax error");

    if (kw_server_settings_prevent_yield(prevents)) return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, "ERR cannot set 'busy-reply-threshold', so a promotion is not safe. "
                                      "Do not rename the CONFIG command");
}

void kw_yield_guard_release(void) {
    (void)kw_server_settings_prevent_yield(false);
}

bool kw_yield_guard_init(rm_context *context) {
    if (!(rm.GetContextFlags(context) & RM_IS_CLUSTER)) return true;
    return kw_script_access_register(context, "kw.handover", handover_command, "admin");
}
