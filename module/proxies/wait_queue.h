/* The order of the clients that wait in a proxy. A ticket identifies one of them among those of all proxies. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* The number of keys that may have an element for a ticket. Read-only outside of wait_queue.c. */
extern size_t kw_module_wait_queue_filled;

rm_command_fn kw_module_wait_queue_command;
/*
 * Call from the filter for each command while that is not 0. Returns a key's slot if the command must be rejected
 * because it could remove an element that a waiting client is about to pop. Otherwise, returns KW_NO_SLOT.
 */
int kw_module_wait_queue_filter(rm_command *command, struct kw_text name);
/* Returns true if a write is known to take no element from a waiting client. `after_key` is its second argument. */
bool kw_module_wait_queue_is_harmless(struct kw_text name, struct kw_text after_key);
/* Returns true if a waiting client is about to pop an element of the key. */
bool kw_module_wait_queue_owes_element(struct kw_text key);
/* Likewise for any key in the slot. */
bool kw_module_wait_queue_slot_owes_element(int slot);
bool kw_module_wait_queue_exists(struct kw_text key);
bool kw_module_wait_queue_has_slot(int slot);
/* Call from the server's periodic timer. */
void kw_module_wait_queue_tick(void);
/* Removes all of the client's tickets. */
void kw_module_wait_queue_forget_client(uint64_t client_id);
/* Invalidates the versions of the keys that have not been peeked at recently, or of all keys. */
void kw_module_wait_queue_expire_versions(bool all);
/*
 * Call before a step runs a client's command that may write. If that is LMPOP or ZMPOP and its last argument is
 * KW.VERSION:<version>, removes the argument. It then returns false if the version is invalid, or if the pop needs an
 * element that has been pushed to the list since.
 */
bool kw_module_wait_queue_admit_call(struct kw_text_list *argv);
