/* See site.h. A request finds its row in `routes`, is admitted or refused, and is served by the row's function. */
#include "base/status/site.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/http/server.h"
#include "base/log.h"
#include "base/metrics/process.h"
#include "base/net/address.h"
#include "base/status/page.h"
#include "base/status/throttle.h"
#include "base/warning.h"

#define UTF8(type)   type "; charset=utf-8"
#define OPEN_METRICS "application/openmetrics-text"

/* Clients choose the names of keys. Should the page ever take one for markup, the browser refuses it. */
static const char headers[] =
    "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'\r\n"
    "X-Content-Type-Options: nosniff\r\n"
    "Cross-Origin-Resource-Policy: same-origin\r\n"
    "Cache-Control: no-store\r\n";

struct kw_site {
    struct kw_http_server *http; /* own */
    const struct kw_site_source *source;
    void *ctx;
    bool local_only;    /* while no password is needed */
    uint64_t started_s; /* since the Unix epoch */
    struct kw_throttle logins;
};

struct visit {
    struct kw_site *site;
    struct kw_http_exchange *exchange;
    const struct kw_http_request *request;
    const struct route *route;
};

struct route {
    const char *path;
    void (*serve)(const struct visit *visit);
    bool open;    /* to everybody */
    bool gathers; /* the program has to bring its content up to date first */
    enum kw_site_content content;
    const char *type, *text; /* of a file */
};

/* ---- content ---- */

static void serve_file(const struct visit *visit) {
    const struct route *route = visit->route;
    kw_http_respond(visit->exchange, KW_HTTP_OK, route->type, route->text, strlen(route->text));
}

static void serve_health(const struct visit *visit) {
    kw_http_respond_text(visit->exchange, KW_HTTP_OK, "ok");
}

static void serve_readiness(const struct visit *visit) {
    const char *why = visit->site->source->unready(visit->site->ctx);
    kw_http_respond_text(visit->exchange, why ? KW_HTTP_UNAVAILABLE : KW_HTTP_OK, why ? why : "ok");
}

static void serve_metrics(const struct visit *visit) {
    const struct kw_site *site = visit->site;
    const struct kw_arg *accept = &visit->request->accept;
    struct kw_str body = {0};
    struct kw_exposition e = {
        .out = &body,
        .open_metrics = accept->data && memmem(accept->data, accept->len, OPEN_METRICS, strlen(OPEN_METRICS)),
    };
    kw_expose_process(&e, site->source->program, site->started_s);
    kw_expose_family(&e, "keyway_ready", KW_GAUGE, "1 if /readyz returns 200, otherwise 0.");
    kw_expose_value(&e, site->source->unready(site->ctx) == NULL);
    site->source->metrics(site->ctx, &e);
    kw_expose_end(&e);
    const char *type = e.open_metrics ? UTF8(OPEN_METRICS "; version=1.0.0") : UTF8("text/plain; version=0.0.4");
    kw_http_respond(visit->exchange, KW_HTTP_OK, type, body.data, body.len);
    kw_str_deinit(&body);
}

static void serve_status(const struct visit *visit) {
    const struct kw_site *site = visit->site;
    const char *why = site->source->unready(site->ctx);
    struct kw_str body = {0};
    json_t *status = json_pack("{s:s, s:s, s:o, s:o, s:s}", "program", site->source->program, "version", KW_VERSION,
                               "started", kw_json_uint(site->started_s), "now",
                               kw_json_uint(kw_clock_wall_us() / 1000000), "unready", why ? why : "");
    site->source->status(site->ctx, status);
    kw_json_append(&body, status);
    kw_str_append_text(&body, "\n");
    kw_http_respond(visit->exchange, KW_HTTP_OK, "application/json", body.data, body.len);
    kw_str_deinit(&body);
}

#define PAGE_FILE(path, media, file)                                                                                   \
    { path, serve_file, .content = KW_SITE_PAGE, .type = UTF8(media), .text = (file) }

static const struct route routes[] = {
    {"/healthz", serve_health, .open = true},
    {"/readyz", serve_readiness, .open = true},
    {"/metrics", serve_metrics, .gathers = true, .content = KW_SITE_METRICS},
    {"/status.json", serve_status, .gathers = true, .content = KW_SITE_PAGE},
    PAGE_FILE("/", "text/html", kw_page_index_html),
    PAGE_FILE("/style.css", "text/css", kw_page_style_css),
    PAGE_FILE("/icon.svg", "image/svg+xml", kw_page_icon_svg),
    PAGE_FILE("/main.js", "text/javascript", kw_page_main_js),
    PAGE_FILE("/model.js", "text/javascript", kw_page_model_js),
    PAGE_FILE("/panels.js", "text/javascript", kw_page_panels_js),
    PAGE_FILE("/charts.js", "text/javascript", kw_page_charts_js),
    PAGE_FILE("/view.js", "text/javascript", kw_page_view_js),
};

/* ---- access ---- */

/*
 * Why a visitor is refused although no password is needed; NULL: it is not. A port that nobody has asked for may be
 * missing from the firewall. And a web site can give its own name the address 127.0.0.1 (DNS rebinding), to read the
 * page through a browser on this machine.
 */
static const char *protection(const struct visit *visit) {
    struct sockaddr_storage peer = kw_http_peer(visit->exchange);
    bool local = kw_address_is_loopback((const struct sockaddr *)&peer);
    if (!local && visit->site->local_only) {
        return "Remote access is denied by default. Set a password, or see docs/operate/monitoring.md.";
    }
    if (local && visit->route->content == KW_SITE_PAGE && kw_http_host_is_named(visit->request)) {
        return "Access by this host name requires a password. Use localhost or an IP address.";
    }
    return NULL;
}

static void record_failed_login(const struct visit *visit) {
    struct sockaddr_storage peer = kw_http_peer(visit->exchange);
    char address[64], subject[80];
    kw_throttle_record(&visit->site->logins, &peer, kw_clock_ms());
    kw_address_print((const struct sockaddr *)&peer, address, sizeof(address));
    char *port = strrchr(address, ':');
    if (port) *port = '\0';
    snprintf(subject, sizeof(subject), "client %s", address);
    kw_trouble(subject, 1,
               "Login to the metrics port failed with a wrong username or password. Further attempts are rate limited. "
               "Correct the client's credentials, or block it if you do not recognize it.");
}

static bool is_throttled(const struct visit *visit) {
    struct sockaddr_storage peer = kw_http_peer(visit->exchange);
    return visit->request->authorization.data && !kw_throttle_allows(&visit->site->logins, &peer, kw_clock_ms());
}

/* `proven` is set when it is a password that admits the visitor, and not the lack of any. */
static enum kw_site_verdict judge(const struct visit *visit, bool *proven) {
    static const struct kw_arg default_user = {"default", sizeof("default") - 1}, none = {"", 0};
    const struct kw_site_source *source = visit->site->source;
    void *ctx = visit->site->ctx;
    enum kw_site_content content = visit->route->content;
    enum kw_site_verdict verdict = KW_SITE_UNKNOWN;
    struct kw_http_login login;
    if (kw_http_login(visit->request, &login)) {
        const struct kw_arg *user = login.user.len ? &login.user : &default_user;
        verdict = source->admit(ctx, content, user, &login.password);
        *proven = verdict == KW_SITE_ADMITTED && source->admit(ctx, content, user, &none) != KW_SITE_ADMITTED;
        explicit_bzero(&login, sizeof(login));
        if (verdict == KW_SITE_UNKNOWN) record_failed_login(visit);
    }
    return source->admit(ctx, content, &default_user, &none) == KW_SITE_ADMITTED ? KW_SITE_ADMITTED : verdict;
}

/* False when the visitor has been sent a refusal. */
static bool admit(const struct visit *visit) {
    const char *forbidden = NULL;
    bool proven = false;
    if (visit->route->open) return true;
    if (is_throttled(visit)) {
        kw_http_respond_text(visit->exchange, KW_HTTP_TOO_MANY_REQUESTS,
                             "Too many failed logins. Try again in a second.");
        return false;
    }
    switch (judge(visit, &proven)) {
    case KW_SITE_ADMITTED: forbidden = proven ? NULL : protection(visit); break;
    case KW_SITE_NOT_PERMITTED:
        forbidden = "Permission denied. These credentials do not grant access to this path.";
        break;
    case KW_SITE_UNKNOWN: kw_http_respond_text(visit->exchange, KW_HTTP_UNAUTHORIZED, NULL); return false;
    }
    if (forbidden) kw_http_respond_text(visit->exchange, KW_HTTP_FORBIDDEN, forbidden);
    return !forbidden;
}

/* ---- requests ---- */

static const struct route *find_route(const struct kw_arg *path) {
    for (size_t i = 0; i < KW_ARRAY_LEN(routes); i++) {
        if (kw_arg_is(path, routes[i].path)) return &routes[i];
    }
    return NULL;
}

static void on_gathered(void *arg, bool good) {
    struct visit *visit = arg;
    if (!good) {
        kw_http_respond_text(visit->exchange, KW_HTTP_UNAVAILABLE, "stopping");
    } else if (admit(visit)) { /* again: the users may have changed meanwhile */
        visit->route->serve(visit);
    }
    kw_free(visit);
}

static void on_request(void *ctx, struct kw_http_exchange *exchange, const struct kw_http_request *request) {
    struct kw_site *site = ctx;
    struct visit visit = {site, exchange, request, find_route(&request->path)};
    if (!visit.route) {
        kw_http_respond_text(exchange, KW_HTTP_NOT_FOUND, NULL);
        return;
    }
    if (!admit(&visit)) return;
    if (visit.route->gathers) {
        struct visit *kept = kw_malloc(sizeof(*kept));
        *kept = visit;
        site->source->gather(site->ctx, visit.route->content, on_gathered, kept);
    } else {
        visit.route->serve(&visit);
    }
}

int kw_site_open(struct kw_site **out, uv_loop_t *loop, const struct kw_site_options *options, char *why,
                 size_t why_size) {
    char reason[256];
    const struct kw_site_settings *settings = options->settings;
    bool given = kw_config_is_given(options->cfg, "metrics-port");
    *out = NULL;
    if (settings->port == 0) return 0;
    struct kw_site *site = kw_malloc(sizeof(*site));
    *site = (struct kw_site){
        .source = options->source,
        .ctx = options->ctx,
        .local_only = !given || (options->tls_only && !settings->tls),
        .started_s = kw_clock_wall_us() / 1000000,
    };
    struct kw_http_options http = {
        .bind = settings->bind[0] ? settings->bind : options->bind,
        .port = (unsigned)settings->port,
        .tls = settings->tls,
        .headers = headers,
        .on_request = on_request,
        .ctx = site,
    };
    int err = kw_http_open(&site->http, loop, &http, reason, sizeof(reason));
    if (!err) {
        kw_log(KW_LOG_NOTICE, "Serving metrics and the status page on port %u.", http.port);
        *out = site;
        return 0;
    }
    kw_free(site);
    if (given) {
        snprintf(why, why_size, "metrics-port: %s", reason);
        return err;
    }
    kw_log(KW_LOG_NOTICE,
           "Metrics and the status page are disabled because the default port %u is unavailable. Set 'metrics-port' to "
           "a free port.",
           http.port);
    return 0;
}

void kw_site_close(struct kw_site *site) {
    if (!site) return;
    kw_http_close(site->http);
    kw_free(site);
}
