/*
 * Switches the workers to new key families, while their clients keep running. Requests that were mapped with the old
 * ones are mapped again if the nodes reject them (proxy/families/replay.h). Call on the main thread, unless
 * noted.
 */
#pragma once

#include "proxy/meta/family_sync.h"

struct kw_worker;

/* Activates the valid family definitions in `lines`, and sets server->families. Call before the workers start. */
void kw_family_switch_init(struct kw_server *server, const char *lines);
/* Call after the workers and the loop have stopped. */
void kw_family_switch_deinit(struct kw_server *server);

/* Implements the callback in struct kw_family_hooks. */
void kw_family_switch_apply(struct kw_server *server, const struct kw_stored_families *stored,
                            void (*done)(void *ctx, bool), void *ctx);

/* Activates the current families on a worker. Call it on its thread, before it has clients. */
void kw_family_switch_start(struct kw_worker *worker);
/* Asks a node for newer families while the metadata service is silent. Call it on each of the worker's ticks. */
void kw_family_switch_tick(struct kw_worker *worker);
