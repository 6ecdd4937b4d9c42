/*
 * `keyway-cli library load|list|print`: the bundled functions. `load` and `list` speak to a proxy, which passes
 * FUNCTION LOAD on to every shard. What `list` prints comes from the cluster: the library that is loaded there tells
 * its own functions.
 */
#include "cli/manage/library.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"

enum { TIMEOUT_MS = 10000, DEFAULT_PORT = 7379 };
enum { OPT_HOST = KW_CLI_ARGS_LAST + 1, OPT_PORT };

static const struct kw_cli_option options[] = {
    {"host", "HOST", "Connect to the proxy on this host (default: 127.0.0.1)", OPT_HOST, 0},
    {"port", "PORT", "Connect to the proxy on this port (default: 7379)", OPT_PORT, 0},
};

struct request {
    const struct action *action;
    const char *host; /* borrowed */
    uint64_t port;
};

bool kw_cli_library_load(redisContext *proxy, char *error, size_t error_size) {
    return kw_cli_link_succeeds(proxy, error, error_size, "FUNCTION LOAD REPLACE %s", kw_lua_library);
}

static redisContext *proxy_open(const struct request *request) {
    char why[256];
    unsigned port = (unsigned)request->port;
    redisContext *proxy = kw_cli_link_open_proxy_at(request->host, port, NULL, TIMEOUT_MS, why, sizeof(why));
    if (proxy == NULL) kw_report_error("Cannot connect to the proxy at %s:%u: %s", request->host, port, why);
    return proxy;
}

/* ---- the actions; each returns an enum kw_exit */

static int load(redisContext *proxy) {
    char why[512];
    if (!kw_cli_library_load(proxy, why, sizeof(why))) {
        kw_report_error("Cannot load the function library: %s", why);
        return KW_EXIT_FAILED;
    }
    (void)puts("Loaded the function library on every shard. Run `keyway-cli library list` to list its functions.");
    return KW_EXIT_OK;
}

/* One line a function, as the library itself describes them. */
static bool functions_print(redisContext *proxy) {
    redisReply *usages = kw_cli_link_command(proxy, "FCALL_RO kw_help 0");
    size_t count = kw_cli_list_len(usages);
    for (size_t i = 0; i < count; i++) (void)puts(kw_cli_reply_text(usages->element[i]));
    if (usages != NULL) freeReplyObject(usages);
    return count > 0;
}

static int list(redisContext *proxy) {
    redisReply *found = kw_cli_link_command(proxy, "FUNCTION LIST LIBRARYNAME " KW_LIBRARY_NAME " WITHCODE");
    const redisReply *library = kw_cli_list_at(found, 0);
    bool same = strcmp(kw_cli_map_text(library, "library_code"), kw_lua_library) == 0;
    int code = KW_EXIT_FAILED;
    if (found == NULL || found->type == REDIS_REPLY_ERROR)
        kw_report_error("Cannot list the functions: %s", found != NULL ? found->str : proxy->errstr);
    else if (library == NULL)
        kw_report_error("The function library is not loaded. Run `keyway-cli library load` to load it.");
    else if (functions_print(proxy))
        code = KW_EXIT_OK;
    if (code == KW_EXIT_OK && !same)
        (void)puts("\nThe loaded library is a different version from the one in this keyway-cli. Run `keyway-cli "
                   "library load` to replace it.");
    if (found != NULL) freeReplyObject(found);
    return code;
}

static const struct action {
    const char *name;
    int (*run)(redisContext *proxy); /* NULL: print, which needs none */
} actions[] = {
    {"load", load},
    {"list", list},
    {"print", NULL},
};

/* ---- the command line */

static void usage_print(FILE *out) {
    struct kw_cli_args args = {.command = "library", .options = options, .option_count = KW_ARRAY_LEN(options)};
    kw_cli_help_print(out, &args);
}

static const struct action *action_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(actions); i++) {
        if (strcmp(actions[i].name, name) == 0) return &actions[i];
    }
    kw_report_error("Unknown subcommand 'library %s'. Use load, list or print.", name);
    return NULL;
}

/* What one option or word says. Returns false after reporting a usage error. */
static bool take(struct request *request, int id, const char *value) {
    switch (id) {
    case OPT_HOST: request->host = value; return true;
    case OPT_PORT: return kw_cli_args_number("--port", value, 1, UINT16_MAX, &request->port);
    case KW_CLI_ARGS_WORD:
        if (request->action == NULL) return (request->action = action_find(value)) != NULL;
        kw_report_error("Unexpected argument '%s'. See `keyway-cli library --help`.", value);
        return false;
    default: return false;
    }
}

int kw_cli_command_library(int argc, char **argv) {
    struct request request = {.host = "127.0.0.1", .port = DEFAULT_PORT};
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "library", .options = options, .option_count = KW_ARRAY_LEN(options)};
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP)
            return kw_cli_help_action(&args, request.action != NULL ? request.action->name : NULL);
        if (!take(&request, id, args.value)) return KW_EXIT_USAGE;
    }
    if (request.action == NULL) {
        usage_print(stderr);
        return KW_EXIT_USAGE;
    }
    if (request.action->run == NULL) {
        (void)fputs(kw_lua_library, stdout);
        return KW_EXIT_OK;
    }
    redisContext *proxy = proxy_open(&request);
    if (proxy == NULL) return KW_EXIT_FAILED;
    int code = request.action->run(proxy);
    redisFree(proxy);
    return code;
}
