/*
 * Explains which command a script called that the restricted user (upstream/link_login.h) may not run.
 *
 * Valkey and newer Redis name it: "... to run the 'cluster|reset' command script: <sha1>, on @user_script:3." Redis 7.0
 * reports only the script and line, so the first denied call on that line is used.
 */

#include "proxy/request/scripts/script_denial.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/digest.h"
#include "cluster/catalog/client_user.h"
#include "lua/client_scripts/script.h"
#include "lua/rewrite/acl_preamble.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"

enum { LINE_BYTES = 512 };

/* Returns NULL if it is unknown. */
static const struct kw_command *find_denied_command(struct kw_worker *worker, const char *error, long line) {
    struct kw_script_cache *cache = worker->scripts.cache;
    const char *mark = strstr(error, "script: ");
    if (!mark || strlen(mark + 8) < KW_SHA1_HEX) return NULL;
    struct kw_script *script =
        kw_script_of_digest(cache, kw_script_original(cache, (struct kw_arg){mark + 8, KW_SHA1_HEX}, true));
    const struct kw_script_facts *facts = kw_script_is_loaded(cache, script) ? kw_script_get_facts(script) : NULL;
    for (size_t i = 0; facts && i < facts->call_count; i++) {
        const struct kw_command *cmd = facts->calls[i].cmd;
        if (facts->calls[i].line == line && cmd && !kw_client_user_allows(cmd)) return cmd;
    }
    return NULL;
}

void kw_script_denial_explain(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len) {
    char error[LINE_BYTES], name[96] = "an administrative command";
    if (kw_acl_preamble_is_error(text, len)) return; /* denied by the caller's own permissions */
    snprintf(error, sizeof(error), "%.*s", (int)len, text);
    const char *where = strstr(error, " on @"), *colon = where ? strchr(where, ':') : NULL;
    long number = colon ? strtol(colon + 1, NULL, 10) : 0;
    const char *quoted = strstr(error, "to run the '");
    if (quoted) {
        quoted += strlen("to run the '");
        const struct kw_command *cmd = kw_command_by_full_name(quoted, strcspn(quoted, "'"));
        if (cmd && kw_client_user_allows(cmd)) return; /* denied by the node's own ACL, so keep its error */
        snprintf(name, sizeof(name), "the administrative command '%.*s'", (int)strcspn(quoted, "'"), quoted);
    } else {
        const struct kw_command *cmd = find_denied_command(worker, error, number);
        if (cmd) snprintf(name, sizeof(name), "the administrative command '%s'", cmd->name);
    }
    kw_request_reply_error(
        worker, req, "NOPERM Line %ld of the script calls %s, which scripts cannot run through Keyway", number, name);
}
