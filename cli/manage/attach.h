/* Looking at a Redis Cluster before it is attached. Main thread. */
#ifndef KW_CLI_MANAGE_ATTACH_H
#define KW_CLI_MANAGE_ATTACH_H

#include "base/str.h"
#include "cli/lib/redis_node.h"
#include "cli/manage/meta.h"

struct kw_cli_attach_request {
    struct kw_cli_meta_target target;
    struct kw_cli_login login;
    struct kw_str addresses; /* own; separated by commas; of several the first that answers is asked */
    bool replace;            /* another cluster that is attached */
    bool access_checked;     /* the caller has already run kw_cli_access_check */
};

void kw_cli_attach_address(struct kw_cli_attach_request *request, const char *address); /* one more */

/* Tells the metadata service of the cluster, and shows its shards. Returns an enum kw_exit; what goes wrong is
 * reported.
 */
int kw_cli_attach_run(const struct kw_cli_attach_request *request);

/*
 * Asks one node whether its cluster is complete. If so `text` (own) becomes its CLUSTER NODES text, with the node's own
 * address filled in; warns of nodes that cannot be reached from here. Returns 0; KW_EUNREACHABLE when this node does
 * not answer, so that another may be asked; any other error is the cluster's. Reported.
 */
int kw_cli_attach_probe(const struct kw_seed *at, const struct kw_cli_login *login, struct kw_str *text);

#endif
