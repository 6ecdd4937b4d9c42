/* Queries the nodes of a source cluster for its topology. If one does not respond, the last known topology stays. */
#include "cli/import/servers/topology.h"

#include <poll.h>
#include <string.h>

#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"

enum { TIMEOUT_MS = 1000 };

/* Each call queries another node, because any of them may be down or outdated. */
static void refresh_topology(struct kw_import_job *job) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    const char *address = job->topology->nodes[job->queries++ % job->topology->node_count].addr;
    struct kw_topology *fresh =
        kw_cli_redis_node_fetch_topology(&job->options->source_login, address, TIMEOUT_MS, true, error);
    bool is_usable = fresh != NULL && fresh->owned_slots == KW_SLOT_COUNT;
    kw_topology_unref(is_usable ? job->topology : fresh);
    if (is_usable) job->topology = fresh;
}

const struct kw_topo_node *kw_import_topology_find_primary(struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    const struct kw_topo_node *found = NULL;
    refresh_topology(job);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        const struct kw_topo_node *owner = &job->topology->nodes[job->topology->owner[slot]];
        if (strcmp(owner->addr, source->address) == 0) return owner;
        if (&job->sources[job->owners[slot]] == source && kw_import_job_find_source(job, owner->addr) == NULL)
            found = owner;
    }
    return found;
}

bool kw_import_topology_is_replaced(struct kw_import_job *job, const char *address) {
    struct kw_import_source *source = job->topology != NULL ? kw_import_job_find_source(job, address) : NULL;
    const struct kw_topo_node *primary = source != NULL ? kw_import_topology_find_primary(source) : NULL;
    return primary != NULL && strcmp(primary->addr, address) != 0;
}
