/* The directives that this release has removed. */
#pragma once

#include "base/arg.h"
#include "base/config/config.h"

/* Returns the name of the nth one, or NULL after the last. */
const char *kw_config_removed_name(size_t nth);
/* Returns KW_EUNKNOWN, with the replacement in `err`, if `name` is one of them. Otherwise, returns 0. */
int kw_config_removed_reject(const char *where, const struct kw_arg *name, struct kw_config_error *err);
