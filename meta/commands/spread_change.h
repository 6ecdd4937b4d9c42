/* Keeps a database that has keys from entering or leaving 'databases-spread', which hides them. Loop thread only. */
#pragma once

#include "meta/api/api.h"

/* Returns true if a cluster is attached, and the record adds databases to 'databases-spread' or removes some. */
bool kw_spread_change_needs_check(struct kw_api *api, const struct kw_meta_record *record);

/*
 * Submits such a record, which is copied, once the nodes have confirmed that those databases are empty. Otherwise,
 * replies with an error.
 */
void kw_spread_change_submit(struct kw_api_call *call, const struct kw_meta_record *record);
