/* Relays questions between proxies. Loop thread only. */
#pragma once

#include "meta/api/api.h"

/* Makes this connection the one that gets the questions of other proxies. Copies the ID. */
void kw_proxy_relay_attach(struct kw_api_session *session, struct kw_arg proxy_id);
