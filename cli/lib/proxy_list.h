/* Commands that ask a proxy one question, and show the list of maps that it answers. Main thread. */
#ifndef KW_CLI_LIB_PROXY_LIST_H
#define KW_CLI_LIB_PROXY_LIST_H

#include <hiredis/hiredis.h>

struct kw_cli_proxy_list {
    const char *name; /* of the command, and of the subcommand of KEYWAY */
    void (*print)(const redisReply *list);
};

/* Reads the options, asks, and prints. Returns the exit code. */
int kw_cli_proxy_list(const struct kw_cli_proxy_list *command, int argc, char **argv);

#endif
