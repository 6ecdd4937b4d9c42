/*
 * Cluster-wide settings from the metadata service. They override this proxy's own configuration until they are removed
 * there. Main thread.
 */
#pragma once

#include <sys/queue.h>

#include "base/str.h"

/* Initialize it with `cfg` and zeros. */
struct kw_overrides {
    struct kw_config *cfg;             /* borrowed */
    bool databases_checked;            /* the database settings match the cluster's */
    bool has_atomic_mset;              /* the removed setting `mset-atomic yes` is still stored */
    LIST_HEAD(, kw_override) settings; /* owned; the applied cluster-wide settings */
};

void kw_overrides_deinit(struct kw_overrides *overrides);

/*
 * Applies the changed settings in `reply`, the RESP2 reply to KEYWAY SCAN config. Appends each result to `report`, in
 * the format of meta/commands/config.c. Returns 0, or KW_EPROTOCOL if the reply is malformed.
 */
int kw_overrides_apply(struct kw_overrides *overrides, const char *reply, size_t len, struct kw_str *report);

/* Returns true if a cluster-wide setting overrides this directive. */
bool kw_overrides_include(const struct kw_overrides *overrides, const char *name);
