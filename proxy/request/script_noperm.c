/*
 * Explains which command a script called that the restricted user (upstream/login.h) may not run.
 *
 * Valkey and newer Redis name it: "... to run the 'cluster|reset' command script: <sha1>, on @user_script:3." Redis 7.0
 * reports only the script and line, so the first denied command on that line is used.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/digest.h"
#include "base/str.h"
#include "cluster/catalog/client_user.h"
#include "lua/registry/scripts.h"
#include "lua/rewrite/acl_preamble.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/redirect.h"

enum { NAME_ARGS = 2, LINE_BYTES = 512 };

/* Returns the string literal at `*at`, skipping separators, or an empty one if there is none. */
static struct kw_arg literal(const char **at) {
    const char *c = *at + strspn(*at, " \t,(");
    if (*c != '\'' && *c != '"') return (struct kw_arg){"", 0};
    const char *end = strchr(c + 1, *c);
    if (!end) return (struct kw_arg){"", 0};
    *at = end + 1;
    return (struct kw_arg){c + 1, (size_t)(end - c) - 1};
}

/* Returns the first denied command that a line of Lua calls, or NULL if unknown. */
static const struct kw_command *denied_on(const char *line) {
    for (const char *at = strstr(line, "call"); at; at = strstr(at, "call")) {
        struct kw_arg argv[NAME_ARGS];
        at += 4;
        for (size_t i = 0; i < NAME_ARGS; i++) argv[i] = literal(&at);
        const struct kw_command *cmd = argv[0].len ? kw_command_resolve(argv, argv[1].len ? 2 : 1) : NULL;
        if (cmd && !kw_client_user_allows(cmd)) return cmd;
    }
    return NULL;
}

/* Copies line `number` (1-based) of the text, truncated to fit. */
static void copy_line(const struct kw_str *text, long number, char line[LINE_BYTES]) {
    const char *at = text->data, *end = text->data + text->len;
    while (at && --number > 0) {
        at = memchr(at, '\n', (size_t)(end - at));
        if (at) at++;
    }
    size_t len = at ? (size_t)(end - at) : 0;
    if (len >= LINE_BYTES) len = LINE_BYTES - 1;
    if (len) memcpy(line, at, len);
    line[len] = '\0';
    line[strcspn(line, "\n")] = '\0';
}

static const struct kw_command *find_denied_command(struct kw_worker *worker, const char *error, long number) {
    struct kw_scripts *scripts = worker->server->scripts;
    const char *sha1 = strstr(error, "script: ");
    const struct kw_command *cmd = NULL;
    struct kw_str text = {0};
    char line[LINE_BYTES];
    if (!sha1 || strlen(sha1 + 8) < KW_SHA1_HEX) return NULL;
    if (kw_scripts_find(scripts, sha1 + 8, KW_SHA1_HEX, kw_scripts_sequence(scripts), &text)) {
        copy_line(&text, number, line);
        cmd = denied_on(line);
    }
    kw_str_deinit(&text);
    return cmd;
}

void kw_script_noperm_explain(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len) {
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
