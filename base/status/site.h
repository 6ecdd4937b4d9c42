/*
 * The HTTP endpoints on `metrics-port`, for both proxies and metadata nodes: the status page and its data, /metrics,
 * /healthz and /readyz. This module handles access control; the program supplies the content. See
 * docs/operate/monitoring.md. Event loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/arg.h"
#include "base/config/config.h"
#include "base/metrics/exposition.h"
#include "base/status/settings.h"

struct kw_site;

/* The page reveals key names and slow command arguments; the metrics do not. */
enum kw_site_content { KW_SITE_METRICS, KW_SITE_PAGE };

enum kw_site_auth { KW_SITE_ALLOWED, KW_SITE_UNAUTHENTICATED, KW_SITE_FORBIDDEN };

/* If `ok`, the content is ready to be written. Otherwise the process is shutting down. */
typedef void kw_site_gathered_fn(void *arg, bool ok);

struct kw_site_source {
    const char *program;
    /* Authorizes a user. Also called with an empty password to find out whether one is required. */
    enum kw_site_auth (*authorize)(void *ctx, enum kw_site_content content, const struct kw_arg *user,
                                   const struct kw_arg *password);
    /* Returns a static reason why the process should not receive clients, or NULL if it is ready. */
    const char *(*unready)(void *ctx);
    /* Refreshes the content. Must call `done` exactly once, now or later, before the site is closed. */
    void (*gather)(void *ctx, enum kw_site_content content, kw_site_gathered_fn *done, void *arg);
    void (*metrics)(void *ctx, struct kw_exposition *e);
    /* Appends the members "cluster", "service" and "reports" of /status.json, as status/page/model.js reads them. */
    void (*status)(void *ctx, struct kw_str *json);
};

struct kw_site_options {
    const struct kw_site_settings *settings; /* borrowed until the site is closed */
    const struct kw_config *cfg;
    const char *bind;          /* the program's `bind` */
    bool tls_only;             /* there is no plaintext port, so certificates may be the only access control */
    const int *proxy_protocol; /* optional, like the next field; see struct kw_http_options */
    char *const *proxy_protocol_from;
    const struct kw_site_source *source;
    void *ctx;
};

/*
 * Returns 0, or KW_EIO or KW_EINVALID with the reason in `why`. An unavailable default port is not an error, because
 * several processes may share a host. In that case, as with port 0, `*out` is NULL.
 */
int kw_site_open(struct kw_site **out, uv_loop_t *loop, const struct kw_site_options *options, char *why,
                 size_t why_size);
/*
 * Starts accepting connections, or stops permanently. A site that shares its port with a predecessor
 * (base/net/listening.h) waits for this call, so that health checks never reach a process that is still starting.
 * Accepts NULL.
 */
void kw_site_set_listening(struct kw_site *site, bool on);
/* Returns true if a connection still waits for its response. Accepts NULL. */
bool kw_site_is_busy(const struct kw_site *site);
/* Closes and frees the site, which may be NULL. */
void kw_site_close(struct kw_site *site);

/* Returns the port that kw_site_open() must be able to open on the `bind` addresses, or 0 if it needs none of them. */
long long kw_site_required_port(const struct kw_site_settings *settings, const struct kw_config *cfg, const char *bind);
