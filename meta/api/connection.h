/* Authentication, which the metrics port shares with AUTH. Runs on the event loop's thread. */
#ifndef KW_META_API_CONNECTION_H
#define KW_META_API_CONNECTION_H

#include "meta/api/call.h"

/* Compares in constant time. */
bool kw_api_secret_equals(const char *secret, const struct kw_arg *given);
/* Returns true if AUTH accepts these credentials. */
bool kw_api_check_credentials(const struct kw_api *api, const struct kw_arg *user, const struct kw_arg *password);

#endif
