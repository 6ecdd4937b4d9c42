/* The server's settings: those in effect, those in its configuration file, and its default user. */
#pragma once

#include "module/lib/text.h"

enum { KW_SETTING_SIZE = 512, KW_SETTING_UNSET = -1 };

/* Copies a server setting to `value`, truncated if necessary, and returns the copy. It is empty on failure. */
struct kw_text kw_server_settings_get(const char *name, char value[KW_SETTING_SIZE]);
/* Sets 'cluster-replica-no-failover', so that a detach restores its previous value. */
void kw_server_settings_prevent_elections(void);
/* Raises 'busy-reply-threshold', so that the running script cannot yield, or restores it. Returns false on failure. */
bool kw_server_settings_prevent_yield(bool on);
/* Returns the last value of 'appendonly' in a configuration file and those that it includes, or KW_SETTING_UNSET. */
int kw_server_settings_saved_appendonly(const char *path);
/* Returns true if the default user is disabled, and lacks permissions for some commands or keys. */
bool kw_server_settings_default_user_is_locked_out(void);
