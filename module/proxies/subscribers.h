/* The pub/sub subscribers behind the proxies. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

void kw_subscribers_init(rm_context *context);
rm_command_fn kw_subscribers_command;
/* Removes the weights of the client's subscriptions. */
void kw_subscribers_forget_client(uint64_t client_id);
/* Tells the other nodes in which slots workers listen, if those may move. Call it before and after each sleep. */
void kw_subscribers_tick(void);
void kw_subscribers_on_setslot(int slot, struct kw_text action, uint32_t peer); /* kw_text_hash() of its ID */
void kw_subscribers_on_role_change(void);
/* Returns true if an SPUBLISH, or else a script, must be rejected while the slot's subscribers move. */
bool kw_subscribers_hold(int slot, bool is_message);
/* Returns false if kw_subscribers_hold() would accept every script. */
bool kw_subscribers_may_hold(void);
/* Sends a message to its carriers in the slot. Returns the number of clients, or -1 if it must be sent again later. */
long long kw_subscribers_publish(rm_context *context, int slot, struct kw_text channel, struct kw_text message);
/* Returns what must be added to the server's reply to a PUBLISH, so that it counts the proxies' clients. */
long long kw_subscribers_count_missing(struct kw_text channel);
/* Returns what must be added to the server's NUMSUB to predict that count. It misses the patterns of direct clients. */
long long kw_subscribers_count_beyond_numsub(struct kw_text channel);
/* The filter gives a script's PUBLISH this name. The command adds the missing clients to the reply. */
#define KW_COUNTED_PUBLISH "kw.publish"
rm_command_fn kw_subscribers_publish_command;
/* Returns true if 'channels-spread' puts channels on several shards. */
bool kw_subscribers_are_spread(void);
void kw_subscribers_print_info(rm_info_context *info);
