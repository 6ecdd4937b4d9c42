/*
 * Sends SCRIPT LOAD to the shards. Worker thread only.
 *
 * A proxy forwards EVALSHA as it is if neither it nor the metadata service has the script, because the script may have
 * been loaded directly on the node. Another proxy's SCRIPT LOAD can reach that node first. A script with undeclared
 * keys would then run without a transaction, and fail halfway. The nodes therefore only check such a script, under
 * another digest. A proxy that has the text loads it when it needs to.
 */
#pragma once

struct kw_call;

/* Starts the broadcast for a valid SCRIPT LOAD outside a transaction. */
void kw_script_broadcast_load(const struct kw_call *call);
