/* Builds the probes and classifies their errors. */
#include "cluster/nodes/write_probe.h"

#include <stdio.h>
#include <string.h>

#include "cluster/node_error.h"
#include "cluster/nodes/server_module.h"
#include "cluster/slot.h"

const char kw_probe_script[] = {
#embed "script_probe.lua" suffix(, 0)
};

void kw_write_probe_init(struct kw_write_probe *probe, unsigned slot, const char *user) {
    *probe = (struct kw_write_probe){
        .argv = {"EVAL", kw_probe_script, "1", probe->key},
        /* The server checks a script with a shebang like a write. A real write would change the data. */
        .write_argv = {"EVAL", "#!lua\nreturn", "1", probe->key},
        .user_argv = {"ACL", "DRYRUN", user, "SET", probe->key, ""},
    };
    snprintf(probe->key, sizeof(probe->key), "keyway:probe:{%.*s}", (int)KW_SLOT_TAG_LEN, kw_slot_tag(slot));
}

bool kw_write_probe_is_inconclusive(const char *error) {
    if (strstr(error, "MISCONF ")) return true;     /* the node rejects the script's PING along with all writes */
    if (strstr(error, "user_script")) return false; /* the node accepted the key, and then the script failed */
    const struct kw_node_error *row = kw_node_error_find_text(error);
    if (row->kind == KW_NODE_ERROR_READONLY)
        return false; /* a primary that rejects writes is what the probe looks for */
    return row->flags & KW_NODE_ERROR_RETRY || row->kind == KW_NODE_ERROR_NOAUTH || kw_module_is_rejection(error);
}

const char *kw_write_probe_explain(const char *error) {
    static const struct {
        const char *prefix, *text;
    } causes[] = {
        {"NOREPLICAS ", "It has fewer good replicas than 'min-replicas-to-write'. Restore its replicas, or lower that "
                        "setting. `keyway-cli export --switch` raises it to make the cluster read-only."},
        {"MISCONF ",
         "It cannot write to disk. Check its log, and free up space on its disk. Writes resume when its next save "
         "succeeds. Automatic failover needs an in-sync replica that has free disk space and can save."},
        {"OOM ", "It has reached 'maxmemory' and cannot evict keys. Raise the limit, or delete keys."},
        {"CLUSTERDOWN ", "It considers the cluster down. Restart the nodes that its `CLUSTER NODES` lists as failed, "
                         "and check that the nodes can reach each other's cluster bus port."},
        {"BUSY ", "A script is blocking it. Run `SCRIPT KILL` or `FUNCTION KILL` on it."},
        {"NOPERM for the proxies' ", "Restore that user's permissions on the node with `ACL SETUSER`."},
        {KW_WRITE_PROBE_UNSAVED, "It confirms no writes, so durable writes and cross-slot transactions fail. Check its "
                                 "log, and that it can write to the directory of its 'cluster-config-file'."},
        {KW_WRITE_PROBE_TIMEOUT, "Its writes are probably paused. Run `CLIENT UNPAUSE` on it."},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(causes); i++) {
        if (strncmp(error, causes[i].prefix, strlen(causes[i].prefix)) == 0) return causes[i].text;
    }
    return NULL;
}
