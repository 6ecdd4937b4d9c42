/* How long the metadata service remembers a proxy. base/safety_times.h has the interval of their heartbeats. */
#pragma once

/* The leader deletes the registration of a proxy that has been silent for this long. */
enum { KW_PROXY_EXPIRY_S = 30 };
