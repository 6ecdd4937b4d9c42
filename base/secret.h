/*
 * Identifies secrets for redaction: directives (of Keyway, a node or a module) by name, and command arguments by
 * position. All code that displays either must check here first. Thread-safe.
 */
#pragma once

#include "base/arg.h"

/* Replaces a secret in output, as in Redis. It is rejected as the value of a secret. */
#define KW_SECRET_REDACTED "(redacted)"

/* Compares a password with `secret`, in a time that does not depend on where they differ. */
bool kw_secret_equals(const char *secret, const struct kw_arg *given);

/* Returns true if the directive `name`, ignoring case, holds a secret. */
bool kw_secret_name(const char *name, size_t len);

/*
 * Returns how many arguments starting at index `at` are secrets; SIZE_MAX means all the rest. `before` is the previous
 * argument, whose data may be NULL. `command` is the full lowercase name, such as "config|set". Skip arguments that an
 * earlier call has already counted.
 */
size_t kw_secret_args(const char *command, const struct kw_arg *before, size_t at);

/*
 * Returns how many bytes of a server's error are safe to show, for a command that Keyway sent. The rest echoes the
 * arguments ("unknown command 'AUTH', with args beginning with: ...").
 */
size_t kw_secret_error_len(const char *text, size_t len);

/*
 * Replaces the login of each URL in `text` with asterisks, even if the URL was truncated, and that of each word such as
 * user:password@host. The text does not grow. Use it on messages that quote what a user has typed.
 */
void kw_secret_mask_urls(char *text);
