/* Keeps a database that has keys from being added to 'databases-spread', which would hide them. Loop thread only. */
#pragma once

#include "meta/api/api.h"

/* Returns the bit mask of the databases that the record adds to 'databases-spread'. It is 0 without a cluster. */
unsigned kw_spread_change_added(struct kw_api *api, const struct kw_meta_record *record);

/*
 * Submits such a record, which is copied, once the nodes have confirmed that those databases are empty. Otherwise,
 * replies with an error.
 */
void kw_spread_change_submit(struct kw_api_call *call, const struct kw_meta_record *record);
