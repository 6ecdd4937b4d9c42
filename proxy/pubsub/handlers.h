/* Handlers for SUBSCRIBE, PUBSUB and related commands. See proxy/session/call.h. */
#ifndef KW_PROXY_PUBSUB_HANDLERS_H
#define KW_PROXY_PUBSUB_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_subscribe, kw_cmd_unsubscribe, kw_cmd_pubsub_channels, kw_cmd_pubsub_numsub,
    kw_cmd_pubsub_numpat;

/* Commands that share a handler. */
#define kw_cmd_psubscribe           kw_cmd_subscribe
#define kw_cmd_ssubscribe           kw_cmd_subscribe
#define kw_cmd_punsubscribe         kw_cmd_unsubscribe
#define kw_cmd_sunsubscribe         kw_cmd_unsubscribe
#define kw_cmd_pubsub_shardchannels kw_cmd_pubsub_channels
#define kw_cmd_pubsub_shardnumsub   kw_cmd_pubsub_numsub

#endif
