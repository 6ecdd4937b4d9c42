/* The scripts that the proxies share. Runs on the loop's thread. */
#pragma once

#include "meta/api/api.h"

/* The cache evicts down to 16 MiB once per second. This limit holds when scripts arrive faster than that. */
enum { KW_SCRIPT_CACHE_BYTES_MAX = 24 * 1024 * 1024 };

/* Returns false after writing an error to `out` if a PUT record would add a script to a full script cache. */
bool kw_meta_script_cache_admit(const struct kw_api *api, const struct kw_meta_record *record, struct kw_str *out);
