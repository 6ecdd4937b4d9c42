/* The directives metrics-port, metrics-bind and metrics-tls. Both servers embed this struct in their settings. */
#pragma once

#include "base/base.h"

struct kw_site_settings {
    long long port; /* 0 disables it */
    char *bind;     /* "" uses the program's `bind` */
    bool tls;
};
