/* The part of CONFIG SET that changes the default user's password on all proxies. */
#pragma once

#include "base/arg.h"

struct kw_request;
struct kw_worker;

/*
 * Takes pairs of the proxy's settings and their values. Returns false if they need no change in the metadata service.
 * Otherwise applies all of them, and completes `req` later. Worker thread.
 */
bool kw_password_cmd_try_set(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc);
