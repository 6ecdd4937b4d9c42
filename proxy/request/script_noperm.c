/*
 * Explains which command a script called that the restricted user (upstream/login.h) may not run.
 *
 * Valkey and newer Redis name the command: "... to run the
 * 'cluster|reset' command script: <sha1>, on @user_script:3." Redis 7.0 names
 * the script and the line only. The command is then the first one called on
 * that line that is not allowed.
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

enum { WORDS = 2, LINE_BYTES = 512 };

/* The literal at `*at`, behind blanks and a comma; empty where there is none. */
static struct kw_arg literal(const char **at) {
    const char *c = *at + strspn(*at, " \t,(");
    if (*c != '\'' && *c != '"') return (struct kw_arg){"", 0};
    const char *end = strchr(c + 1, *c);
    if (!end) return (struct kw_arg){"", 0};
    *at = end + 1;
    return (struct kw_arg){c + 1, (size_t)(end - c) - 1};
}

/* The first command called on a line of Lua that the user may not run; NULL: it cannot be told. */
static const struct kw_command *denied_on(const char *line) {
    for (const char *at = strstr(line, "call"); at; at = strstr(at, "call")) {
        struct kw_arg words[WORDS];
        at += 4;
        for (size_t i = 0; i < WORDS; i++) words[i] = literal(&at);
        const struct kw_command *cmd = words[0].len ? kw_command_resolve(words, words[1].len ? 2 : 1) : NULL;
        if (cmd && !kw_client_user_may(cmd)) return cmd;
    }
    return NULL;
}

/* Line `number` (from 1) of a text, cut to the size. */
static void take_line(const struct kw_str *text, long number, char line[LINE_BYTES]) {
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

static const struct kw_command *look_into_script(struct kw_worker *worker, const char *error, long number) {
    struct kw_scripts *scripts = worker->server->scripts;
    const char *sha1 = strstr(error, "script: ");
    const struct kw_command *cmd = NULL;
    struct kw_str text = {0};
    char line[LINE_BYTES];
    if (!sha1 || strlen(sha1 + 8) < KW_SHA1_HEX) return NULL;
    if (kw_scripts_find(scripts, sha1 + 8, KW_SHA1_HEX, kw_scripts_moment(scripts), &text)) {
        take_line(&text, number, line);
        cmd = denied_on(line);
    }
    kw_str_deinit(&text);
    return cmd;
}

void kw_script_noperm_explain(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len) {
    char error[LINE_BYTES], name[96] = "an administrative command";
    if (kw_rights_is_error(text, len)) return; /* by the rights of its caller */
    snprintf(error, sizeof(error), "%.*s", (int)len, text);
    const char *where = strstr(error, " on @"), *colon = where ? strchr(where, ':') : NULL;
    long number = colon ? strtol(colon + 1, NULL, 10) : 0;
    const char *quoted = strstr(error, "to run the '");
    if (quoted) {
        quoted += strlen("to run the '");
        const struct kw_command *cmd = kw_command_by_full_name(quoted, strcspn(quoted, "'"));
        if (cmd && kw_client_user_may(cmd)) return; /* the nodes' own ACL rules forbid it: their error stands */
        snprintf(name, sizeof(name), "the administrative command '%.*s'", (int)strcspn(quoted, "'"), quoted);
    } else {
        const struct kw_command *cmd = look_into_script(worker, error, number);
        if (cmd) snprintf(name, sizeof(name), "the administrative command '%s'", cmd->name);
    }
    kw_request_reply_error(
        worker, req, "NOPERM Line %ld of the script calls %s, which scripts cannot run through Keyway", number, name);
}
