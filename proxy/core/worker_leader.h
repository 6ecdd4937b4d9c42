/*
 * A worker's connection to the metadata leader, shared by its clients for LOCK and SESSION. Slot maps and settings
 * arrive separately, through meta/sync.h. Worker thread only.
 */
#pragma once

#include "meta/client/meta_client.h"

struct kw_worker;

/* Returns the worker's leader client, creating it on first use, or NULL if no metadata service is configured. */
struct kw_meta_client *kw_worker_leader(struct kw_worker *worker);

/* Closes the connection when the worker stops. */
void kw_worker_leader_close(struct kw_worker *worker);

/* Sends KEYWAY `subcommand` with up to three numbers. Delivery is best effort, so use it only for periodic reports. */
void kw_worker_leader_notify(struct kw_worker *worker, const char *subcommand, const unsigned *numbers, size_t count);

/* Sends a command that records an event. It outlasts an election, and its reply is ignored. */
void kw_worker_leader_report_event(struct kw_worker *worker, const struct kw_arg *argv, size_t argc);
