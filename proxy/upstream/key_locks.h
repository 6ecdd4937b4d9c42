/* How a node's Keyway module (module/) rejects commands on locked keys. */
#ifndef KW_PROXY_UPSTREAM_KEY_LOCKS_H
#define KW_PROXY_UPSTREAM_KEY_LOCKS_H

#include <stdbool.h>
#include <stddef.h>

/*
 * Returns true if the reply that begins with `text` means that a lock kept the command, or the whole MULTI, from
 * running. Returns false for an error raised inside a script, which may follow some of the script's writes.
 */
bool kw_reply_is_lock_rejection(const char *text, size_t len);

#endif
