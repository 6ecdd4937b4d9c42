/* Deletes expired hash fields on time, on the servers that are late with that in cluster mode. Main thread only. */
#pragma once

#include "module/server/api.h"

void kw_field_expiry_init(rm_context *context);
/* Call it for the keyspace events of hashes, for the generic ones, and for loaded keys. */
void kw_field_expiry_on_key_event(rm_context *context, const char *event, rm_string *key);
/* Call it from the server's periodic timer. */
void kw_field_expiry_tick(rm_context *context);
