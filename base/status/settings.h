/* The directives of the metrics port. Both servers embed this struct in their settings. */
#pragma once

#include "base/base.h"

struct kw_site_settings {
    long long port; /* 0 disables it */
    char *bind;     /* "" uses the program's `bind` */
    bool tls;
    bool tls_auth_clients;
    char *status_password; /* "" disables the read-only login */
};
