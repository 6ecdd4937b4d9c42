/*
 * Guards against settings that lose data when the server starts: a default user that may not replay the append-only
 * file, and an 'appendonly' that was changed only at runtime. cluster/nodes/restart_risk.h reports what remains.
 */
#include "module/health/startup_check.h"

#include <limits.h>

#include "module/server/call.h"
#include "module/server/info.h"
#include "module/server/safety.h"
#include "module/server/settings.h"

static char config_file[PATH_MAX]; /* "" if the server has none */
static bool starts_with_aof;       /* as far as is known, at the next start */

static bool has_aof(void) {
    return rm.GetContextFlags(kw_context) & RM_HAS_AOF;
}

void kw_startup_check_init(void) {
    kw_server_info_config_file(config_file, sizeof(config_file));
    starts_with_aof = has_aof();
}

/* No client can log in as a disabled user, so this gives nothing to any client. */
void kw_startup_check_allow_replay(void) {
    static bool done;
    if (done) return;
    done = true;
    if (!has_aof() || !kw_server_settings_default_user_is_locked_out()) return;
    if (kw_safety_check_call(KW_SAFETY_REPLAY, rm.Call(kw_context, "ACL", "cccc", "SETUSER", "default", "~*", "+@all")))
        rm.Log(kw_context, "warning",
               "Gave the disabled default user all permissions, because the server would otherwise skip transactions "
               "in its append-only file. Change its rule to 'user default off ~* &* +@all'.");
}

bool kw_startup_check_aof_is_unsaved(void) {
    bool enabled = has_aof();
    if (enabled != starts_with_aof && kw_server_settings_saved_appendonly(config_file) == enabled)
        starts_with_aof = enabled;
    return enabled != starts_with_aof;
}
