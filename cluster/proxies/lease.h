/* How proxies and the metadata service notice that they have lost each other. All values are durations. */
#pragma once

/* A metadata node sends heartbeats. A proxy that misses three can no longer rely on its slot map being current. */
enum { KW_HEARTBEAT_MS = 200, KW_HEARTBEAT_OVERDUE_MS = 3 * KW_HEARTBEAT_MS };

/* The leader deletes the registration of a proxy that has been silent for this long. */
enum { KW_PROXY_EXPIRY_S = 30 };
