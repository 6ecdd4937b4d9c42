/* See proxy_list.h. */
#include "cli/lib/proxy_list.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/base.h"
#include "base/str.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/json.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"

enum { TIMEOUT_MS = 5000, DEFAULT_PORT = 7379 };
enum { OPT_PORT = KW_CLI_ARGS_LAST + 1, OPT_HOST, OPT_PASSWORD, OPT_JSON };

static const struct kw_cli_option options[] = {
    {"host", "HOST", "Connect to the proxy on this host (default: 127.0.0.1)", OPT_HOST, 0},
    {"port", "PORT", "Connect to the proxy on this port (default: 7379)", OPT_PORT, 0},
    {"password", "PASSWORD",
     "Log in to the proxy with this password. Other users can see it in the process list, so prefer "
     "KEYWAY_REQUIREPASS.",
     OPT_PASSWORD, 0},
    {"json", NULL, "Print output as JSON", OPT_JSON, 0},
};

struct proxy {
    const char *host, *password; /* borrowed */
    uint64_t port;
    bool json;
};

static int ask(const struct kw_cli_proxy_list *command, const struct proxy *proxy) {
    char error[256];
    redisContext *link = kw_cli_link_open_proxy_at(proxy->host, (unsigned)proxy->port, proxy->password, TIMEOUT_MS,
                                                   error, sizeof(error));
    if (!link) {
        kw_report_error("Cannot connect to the proxy at %s:%u: %s", proxy->host, (unsigned)proxy->port, error);
        return KW_EXIT_FAILED;
    }
    redisReply *reply = kw_cli_link_command(link, "KEYWAY %s", command->name);
    bool ok = reply && reply->type == REDIS_REPLY_ARRAY;
    if (ok && proxy->json) {
        struct kw_str out = {0};
        kw_cli_json_maps(&out, reply);
        puts(out.data);
        kw_str_deinit(&out);
    } else if (ok) {
        command->print(reply);
    } else {
        kw_report_error("The proxy at %s:%u did not return its %s: %s", proxy->host, (unsigned)proxy->port,
                        command->name, reply && reply->type == REDIS_REPLY_ERROR ? reply->str : "no response");
    }
    if (reply) freeReplyObject(reply);
    redisFree(link);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

int kw_cli_proxy_list(const struct kw_cli_proxy_list *command, int argc, char **argv) {
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = command->name,
                               .options = options,
                               .option_count = KW_ARRAY_LEN(options)};
    struct proxy proxy = {.host = "127.0.0.1", .port = DEFAULT_PORT};
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case OPT_JSON: proxy.json = true; break;
        case OPT_HOST: proxy.host = args.value; break;
        case OPT_PASSWORD: proxy.password = args.value; break;
        case OPT_PORT:
            if (!kw_cli_args_number("--port", args.value, 1, 65535, &proxy.port)) return KW_EXIT_USAGE;
            break;
        case KW_CLI_ARGS_WORD:
            kw_report_error("Unexpected argument '%s'. See `keyway-cli %s --help`.", args.value, command->name);
            return KW_EXIT_USAGE;
        default: return KW_EXIT_USAGE;
        }
    }
    return ask(command, &proxy);
}
