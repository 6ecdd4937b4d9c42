/*
 * The metrics port: the status page, /metrics, /healthz and /readyz. Each request is matched against `routes`,
 * authorized, and passed to the route's handler.
 */
#include "base/status/site.h"

#include <netinet/in.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/http/http.h"
#include "base/json.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/net/listening.h"
#include "base/secret.h"
#include "base/status/login_throttle.h"
#include "base/status/page.h"
#include "base/version.h"
#include "base/warning.h"

#define UTF8(type)   type "; charset=utf-8"
#define OPEN_METRICS "application/openmetrics-text"

/* Clients control key names, so these headers block script injection even if the page mishandles one. */
static const char headers[] =
    "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'\r\n"
    "X-Content-Type-Options: nosniff\r\n"
    "Cross-Origin-Resource-Policy: same-origin\r\n"
    "Cache-Control: no-store\r\n";

struct kw_site {
    struct kw_http_server *http; /* owned */
    const struct kw_site_settings *settings;
    const struct kw_site_source *source;
    void *ctx;
    bool local_only;    /* applies only while no password is required */
    uint64_t started_s; /* since the Unix epoch */
    struct kw_login_throttle logins;
};

struct call {
    struct kw_site *site;
    struct kw_http_exchange *exchange;
    const struct kw_http_request *request;
    const struct route *route;
};

struct route {
    const char *path;
    void (*serve)(const struct call *call);
    bool is_public; /* needs no authorization */
    bool gathers;   /* the program must refresh its content first */
    enum kw_site_content content;
    const char *type, *text; /* for static files */
};

/* ---- content ---- */

static void serve_file(const struct call *call) {
    const struct route *route = call->route;
    kw_http_respond(call->exchange, KW_HTTP_OK, route->type, route->text, strlen(route->text));
}

static void serve_health(const struct call *call) {
    kw_http_respond_text(call->exchange, KW_HTTP_OK, "ok");
}

static void serve_readiness(const struct call *call) {
    const char *why = call->site->source->unready(call->site->ctx);
    kw_http_respond_text(call->exchange, why ? KW_HTTP_UNAVAILABLE : KW_HTTP_OK, why ? why : "ok");
}

static void serve_metrics(const struct call *call) {
    const struct kw_site *site = call->site;
    const struct kw_arg *accept = &call->request->accept;
    struct kw_str body = {0};
    struct kw_exposition e = {
        .out = &body,
        .open_metrics = accept->data && memmem(accept->data, accept->len, OPEN_METRICS, strlen(OPEN_METRICS)),
    };
    kw_exposition_process(&e, site->source->program, site->started_s);
    kw_exposition_family(&e, "keyway_ready", KW_GAUGE, "1 if /readyz returns 200, otherwise 0.");
    kw_exposition_value(&e, site->source->unready(site->ctx) == NULL);
    site->source->metrics(site->ctx, &e);
    kw_exposition_end(&e);
    const char *type = e.open_metrics ? UTF8(OPEN_METRICS "; version=1.0.0") : UTF8("text/plain; version=0.0.4");
    kw_http_respond(call->exchange, KW_HTTP_OK, type, body.data, body.len);
    kw_str_deinit(&body);
}

static void serve_status(const struct call *call) {
    const struct kw_site *site = call->site;
    const char *why = site->source->unready(site->ctx);
    struct kw_str body = {0};
    json_t *status = json_pack("{s:s, s:s, s:o, s:o, s:s}", "program", site->source->program, "version", kw_version,
                               "started", kw_json_uint(site->started_s), "now",
                               kw_json_uint(kw_clock_wall_us() / 1000000), "unready", why ? why : "");
    kw_json_append(&body, status);
    body.data[body.len - 1] = ','; /* reopens the object */
    site->source->status(site->ctx, &body);
    kw_str_append_text(&body, "}\n");
    kw_http_respond(call->exchange, KW_HTTP_OK, "application/json", body.data, body.len);
    kw_str_deinit(&body);
}

#define PAGE_FILE(path, media, file)                                                                                   \
    { path, serve_file, .content = KW_SITE_PAGE, .type = UTF8(media), .text = (const char *)(file) }

static const struct route routes[] = {
    {"/healthz", serve_health, .is_public = true},
    {"/readyz", serve_readiness, .is_public = true},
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

static const struct kw_arg default_user = {"default", sizeof("default") - 1}, no_password = {"", 0};

/*
 * Returns the reason to deny a request that needs no password, or NULL. A firewall may not cover a port that is open by
 * default. Also, a website can point its own name at 127.0.0.1 (DNS rebinding) to read the page through a local
 * browser.
 */
static const char *protected_mode_error(const struct call *call) {
    bool local = kw_http_is_local(call->exchange);
    if (!local && call->site->local_only) {
        return "Remote access is denied by default. Set a password, or see docs/operate/monitoring.md.";
    }
    if (local && call->route->content == KW_SITE_PAGE && kw_http_host_is_dns_name(call->request)) {
        return "Access by this host name requires a password. Use localhost or an IP address.";
    }
    return NULL;
}

static void record_failed_login(const struct call *call) {
    struct sockaddr_storage peer = kw_http_peer(call->exchange);
    char address[64], subject[80];
    kw_login_throttle_record(&call->site->logins, &peer, kw_clock_ms());
    kw_address_print((const struct sockaddr *)&peer, address, sizeof(address));
    char *port = strrchr(address, ':');
    if (port) *port = '\0';
    snprintf(subject, sizeof(subject), "client %s", address);
    kw_warning(subject, 1,
               "Login to the metrics port failed with a wrong username or password. Further attempts are rate limited. "
               "Correct the client's credentials, or block it if you do not recognize it.");
}

static bool is_throttled(const struct call *call) {
    struct sockaddr_storage peer = kw_http_peer(call->exchange);
    return call->request->authorization.data && !kw_login_throttle_allows(&call->site->logins, &peer, kw_clock_ms());
}

/* Checks one login. Sets `*by_password` if it requires a password and that was correct. */
static enum kw_site_auth check_login(const struct call *call, const struct kw_arg *user, const struct kw_arg *password,
                                     bool *by_password) {
    const struct kw_site *site = call->site;
    const char *status_password = site->settings->status_password;
    enum kw_site_content content = call->route->content;
    if (status_password[0] && kw_secret_equals(status_password, password)) {
        *by_password = true;
        return KW_SITE_ALLOWED;
    }
    enum kw_site_auth result = site->source->authorize(site->ctx, content, user, password);
    if (result == KW_SITE_UNAUTHENTICATED) return result;
    bool has_password = site->source->authorize(site->ctx, content, user, &no_password) == KW_SITE_UNAUTHENTICATED;
    if (has_password) {
        if (result == KW_SITE_ALLOWED) *by_password = true;
        return result;
    }
    if (!status_password[0]) return result;

    /* This user accepts any password. Unless a denial counts as a failed login, its name allows unlimited guesses. */
    if (result == KW_SITE_FORBIDDEN) return KW_SITE_UNAUTHENTICATED;
    /* An operator who sets 'status-password' expects it to protect the page, even if clients need no password. */
    return content == KW_SITE_PAGE ? KW_SITE_UNAUTHENTICATED : KW_SITE_ALLOWED;
}

/* Checks the request's credentials, and then whether it needs any. */
static enum kw_site_auth authenticate(const struct call *call, bool *by_password) {
    enum kw_site_auth result = KW_SITE_UNAUTHENTICATED;
    struct kw_http_login login;
    if (kw_http_login(call->request, &login)) {
        result = check_login(call, login.user.len ? &login.user : &default_user, &login.password, by_password);
        explicit_bzero(&login, sizeof(login));
        /* Where a user without a password is let in, the response can still reveal a correct 'status-password'. */
        bool is_wrong_guess = result == KW_SITE_ALLOWED && !*by_password && protected_mode_error(call);
        if (result == KW_SITE_UNAUTHENTICATED || is_wrong_guess) record_failed_login(call);
    }
    if (check_login(call, &default_user, &no_password, by_password) == KW_SITE_ALLOWED) return KW_SITE_ALLOWED;
    return result;
}

/* Returns true if the request may proceed. Otherwise sends an error response. */
static bool authorize(const struct call *call) {
    const char *forbidden = NULL;
    bool by_password = false;
    if (call->route->is_public) return true;
    if (is_throttled(call)) {
        kw_http_respond_text(call->exchange, KW_HTTP_TOO_MANY_REQUESTS,
                             "Too many failed logins. Try again in a second.");
        return false;
    }
    switch (authenticate(call, &by_password)) {
    case KW_SITE_ALLOWED: forbidden = by_password ? NULL : protected_mode_error(call); break;
    case KW_SITE_FORBIDDEN: forbidden = "Permission denied. These credentials do not grant access to this path."; break;
    case KW_SITE_UNAUTHENTICATED: kw_http_respond_text(call->exchange, KW_HTTP_UNAUTHORIZED, NULL); return false;
    }
    if (forbidden) kw_http_respond_text(call->exchange, KW_HTTP_FORBIDDEN, forbidden);
    return !forbidden;
}

/* ---- requests ---- */

static const struct route *find_route(const struct kw_arg *path) {
    for (size_t i = 0; i < KW_ARRAY_LEN(routes); i++) {
        if (kw_arg_is(path, routes[i].path)) return &routes[i];
    }
    return NULL;
}

static void on_gathered(void *arg, bool ok) {
    struct call *call = arg;
    if (!ok) {
        kw_http_respond_text(call->exchange, KW_HTTP_UNAVAILABLE, "stopping");
    } else if (authorize(call)) { /* recheck, because the users may have changed */
        call->route->serve(call);
    }
    kw_free(call);
}

static void on_request(void *ctx, struct kw_http_exchange *exchange, const struct kw_http_request *request) {
    struct kw_site *site = ctx;
    struct call call = {site, exchange, request, find_route(&request->path)};
    if (!call.route) {
        kw_http_respond_text(exchange, KW_HTTP_NOT_FOUND, NULL);
        return;
    }
    if (!authorize(&call)) return;
    if (call.route->gathers) {
        struct call *deferred = kw_malloc(sizeof(*deferred));
        *deferred = call;
        site->source->gather(site->ctx, call.route->content, on_gathered, deferred);
    } else {
        call.route->serve(&call);
    }
}

long long kw_site_required_port(const struct kw_site_settings *settings, const struct kw_config *cfg,
                                const char *bind) {
    bool same_addresses = !settings->bind[0] || strcmp(settings->bind, bind) == 0;
    return same_addresses && kw_config_is_given(cfg, "metrics-port") ? settings->port : 0;
}

int kw_site_open(struct kw_site **out, uv_loop_t *loop, const struct kw_site_options *options, char *why,
                 size_t why_size) {
    const struct kw_site_source *source = options->source;
    KW_ASSERT(source->authorize && source->unready && source->gather && source->metrics && source->status);
    char reason[256];
    const struct kw_site_settings *settings = options->settings;
    bool given = kw_config_is_given(options->cfg, "metrics-port");
    bool requires_certificate = settings->tls && settings->tls_auth_clients;
    *out = NULL;
    if (settings->port == 0) return 0;
    struct kw_site *site = kw_malloc(sizeof(*site));
    *site = (struct kw_site){
        .settings = settings,
        .source = source,
        .ctx = options->ctx,
        .local_only = !given || (options->tls_only && !requires_certificate),
        .started_s = kw_clock_wall_us() / 1000000,
    };
    struct kw_http_options http = {
        .bind = settings->bind[0] ? settings->bind : options->bind,
        .port = (unsigned)settings->port,
        .tls = settings->tls,
        .requires_certificate = requires_certificate,
        .proxy_protocol = options->proxy_protocol,
        .proxy_protocol_from = options->proxy_protocol_from,
        .headers = headers,
        .deferred = kw_listening_is_handed_over(),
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

void kw_site_set_listening(struct kw_site *site, bool on) {
    if (site) (on ? kw_http_accept : kw_http_close_listeners)(site->http);
}

bool kw_site_is_busy(const struct kw_site *site) {
    return site && kw_http_is_busy(site->http);
}

void kw_site_close(struct kw_site *site) {
    if (!site) return;
    kw_http_close(site->http);
    kw_free(site);
}
