/*
 * Cluster-wide settings from the metadata service. They override this proxy's own configuration until they are removed
 * there. Main thread.
 */
#pragma once

#include "base/str.h"

struct kw_config;
struct kw_overrides;

/* `cfg` is borrowed. */
struct kw_overrides *kw_overrides_new(struct kw_config *cfg);
void kw_overrides_free(struct kw_overrides *overrides);

/*
 * Applies the changed settings in `reply`, the RESP2 reply to KEYWAY SCAN config. Appends each result to `report`, in
 * the format of meta/commands/config.c. Returns 0, or KW_EPROTOCOL if the reply is malformed.
 */
int kw_overrides_apply(struct kw_overrides *overrides, const char *reply, size_t len, struct kw_str *report);

/* Returns true if a cluster-wide setting overrides this directive. */
bool kw_overrides_include(const struct kw_overrides *overrides, const char *name);

/* Returns a copy of the local value, which the caller frees. Returns NULL if it is empty or the service has a value. */
char *kw_overrides_local_value(struct kw_overrides *overrides, const char *name);
