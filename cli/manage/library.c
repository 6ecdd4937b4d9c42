/*
 * `keyway-cli library`: loads, lists or prints the bundled functions. A proxy forwards FUNCTION LOAD to every shard.
 * `list` describes the library that is loaded in the cluster, which may not be the bundled version.
 */
#include "cli/manage/library.h"

#include <stdio.h>
#include <string.h>

#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/lib/args.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"

enum { TIMEOUT_S = 10 };

bool kw_cli_library_load(redisContext *proxy, char *error, size_t error_size) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    return kw_cli_link_succeeds(proxy, error, error_size, "FUNCTION LOAD REPLACE %s", kw_lua_library);
}

/* ---- Actions */

static int load(struct kw_cli_context *cli) {
    char why[512];
    if (!kw_cli_change("load or replace the function library on every shard")) return KW_EXIT_OK;
    if (!kw_cli_library_load(cli->proxy, why, sizeof(why)))
        return KW_FAIL(KW_EXIT_FAILED, "Cannot load the function library: %s", why);
    (void)puts("Loaded the function library on every shard. Run `keyway-cli library list` to list its functions.");
    return KW_EXIT_OK;
}

/* Prints the loaded library's own description of each function. */
static bool functions_print(redisContext *proxy) {
    redisReply *usages = kw_cli_link_command(proxy, "FCALL_RO kw_help 0");
    size_t count = kw_redis_reply_len(usages);
    for (size_t i = 0; i < count; i++) (void)puts(kw_redis_reply_string(usages->element[i]));
    if (count == 0)
        kw_report_error("Cannot list the functions: %s", kw_redis_reply_error(usages, "kw_help returned no list"));
    freeReplyObject(usages);
    return count > 0;
}

static int list(struct kw_cli_context *cli) {
    redisContext *proxy = cli->proxy;
    redisReply *found = kw_cli_link_command(proxy, "FUNCTION LIST LIBRARYNAME " KW_LIBRARY_NAME " WITHCODE");
    const redisReply *library = kw_redis_reply_at(found, 0);
    bool same = strcmp(kw_redis_reply_map_string(library, "library_code"), kw_lua_library) == 0;
    int code = KW_EXIT_FAILED;
    if (found == NULL || found->type == REDIS_REPLY_ERROR)
        kw_report_error("Cannot list the functions through the proxy: %s",
                        found != NULL ? kw_cli_link_explain_proxy_error(found->str) : proxy->errstr);
    else if (library == NULL)
        kw_report_error("The function library is not loaded. Run `keyway-cli library load` to load it.");
    else if (functions_print(proxy))
        code = KW_EXIT_OK;
    if (code == KW_EXIT_OK && !same)
        (void)puts("\nThe loaded library is a different version from the one in this keyway-cli. Run `keyway-cli "
                   "library load` to replace it.");
    freeReplyObject(found);
    return code;
}

static int print(struct kw_cli_context *cli KW_UNUSED) {
    (void)fputs(kw_lua_library, stdout);
    return KW_EXIT_OK;
}

static const struct kw_cli_option options[] = {{0}};
static const struct kw_cli_command actions[] = {
    {"load", load, .needs = KW_CLI_PROXY,
     .interrupted = "Some shards may not have this version of the library. " KW_CLI_RUN_AGAIN},
    {"list", list, .needs = KW_CLI_PROXY},
    {"print", .run = print},
    {0},
};

const struct kw_cli_command kw_cli_library_command = {
    .name = "library",
    .options = options,
    .timeout_s = TIMEOUT_S,
    .actions = actions,
    .action_anywhere = true,
};
