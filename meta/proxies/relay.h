/* Relays questions from one proxy to the others. Runs on the loop's thread. */
#ifndef KW_META_PROXIES_RELAY_H
#define KW_META_PROXIES_RELAY_H

#include "meta/api/call.h"

/* Makes this connection the one that gets the proxy's questions. Copies the ID. */
void kw_api_relay_attach(struct kw_api_session *session, struct kw_arg proxy_id);

#endif
