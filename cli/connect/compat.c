/* Checks a node's module, product and release, and reports what to change. */
#include "cli/connect/compat.h"

#include <stdio.h>
#include <string.h>

#include "cli/lib/report.h"
#include "cluster/nodes/release.h"
#include "cluster/nodes/server_module.h"

bool kw_cli_compat_require_module(const char *address, const char *info) {
    if (kw_module_is_listed(info)) return true;
    return kw_report_error("Node %s has %s the Keyway module, which the metadata service requires on every node. %s",
                           address, kw_module_is_loaded(info) ? "an incompatible version of" : "not loaded",
                           KW_MODULE_FIX);
}

bool kw_cli_compat_require_product(struct kw_cli_compat_product *cluster, const char *address, const char *product) {
    if (product == NULL || product[0] == '\0') return true;
    if (cluster->name == NULL) *cluster = (struct kw_cli_compat_product){product, address};
    if (strcmp(product, cluster->name) == 0) return true;
    return kw_report_error("Node " KW_PRODUCT_CONFLICT ". Nothing was changed. " KW_PRODUCT_ADVICE ".", address,
                           product, cluster->address, cluster->name);
}

void kw_cli_compat_warn_untested(const char *address, const char *info) {
    static char warned[sizeof("Valkey ") + sizeof(((struct kw_node_info *)0)->valkey)];
    char server[sizeof(warned)];
    struct kw_node_info parsed;
    if (!kw_node_info_parse(&parsed, info, strlen(info))) return;
    (void)snprintf(server, sizeof(server), "%s %s", parsed.valkey[0] ? "Valkey" : "Redis",
                   parsed.valkey[0] ? parsed.valkey : parsed.redis);
    if (kw_release_is_tested(&parsed) || strcmp(server, warned) == 0) return;
    memcpy(warned, server, sizeof(warned));
    kw_report_error("Warning: Node %s runs %s, which Keyway is not tested with. %s", address, server,
                    KW_RELEASE_ADVICE);
}
