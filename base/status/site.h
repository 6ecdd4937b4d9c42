/*
 * What `metrics-port` serves, at a proxy and at a metadata node alike: the status page and its data, /metrics, /healthz
 * and /readyz. It decides who may see what; the program supplies the content. docs/operate/monitoring.md. Thread of the
 * loop.
 */
#ifndef KW_BASE_STATUS_SITE_H
#define KW_BASE_STATUS_SITE_H

#include <stdbool.h>
#include <uv.h>

#include "base/arg.h"
#include "base/config/config.h"
#include "base/json.h"
#include "base/metrics/exposition.h"
#include "base/status/settings.h"

struct kw_site;

/* The page shows names of keys and arguments of slow commands; metrics do not. */
enum kw_site_content { KW_SITE_METRICS, KW_SITE_PAGE };

enum kw_site_verdict { KW_SITE_ADMITTED, KW_SITE_UNKNOWN, KW_SITE_NOT_PERMITTED };

/* `good`: the content can be written now. Otherwise the process is ending. */
typedef void kw_site_gathered(void *arg, bool good);

struct kw_site_source {
    const char *program;
    /* Is also asked with an empty password, to learn whether the user needs one. */
    enum kw_site_verdict (*admit)(void *ctx, enum kw_site_content content, const struct kw_arg *user,
                                  const struct kw_arg *password);
    /* Why the process should get no clients now, as a static text; NULL: it is ready. */
    const char *(*unready)(void *ctx);
    /* Brings the content up to date. Calls `done` exactly once, now or later, and before the site is closed. */
    void (*gather)(void *ctx, enum kw_site_content content, kw_site_gathered *done, void *arg);
    void (*metrics)(void *ctx, struct kw_exposition *e);
    /* Sets the members "cluster", "service" and "reports" of /status.json, as status/page/model.js reads them. */
    void (*status)(void *ctx, json_t *status);
};

struct kw_site_options {
    const struct kw_site_settings *settings;
    const struct kw_config *cfg;
    const char *bind; /* of the program */
    bool tls_only;    /* the program has no plain port, so certificates may be all that keeps strangers out */
    const struct kw_site_source *source;
    void *ctx;
};

/*
 * Returns 0, or KW_EIO or KW_EINVALID with the reason in `why`. A default port that cannot be had is no error, since
 * several processes may share a machine. `*out` is NULL then, as with port 0.
 */
int kw_site_open(struct kw_site **out, uv_loop_t *loop, const struct kw_site_options *options, char *why,
                 size_t why_size);
/* Closes and frees it. NULL is allowed. */
void kw_site_close(struct kw_site *site);

#endif
