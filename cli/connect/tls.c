/*
 * Runs the TLS relays on a separate thread, because the main thread blocks in hiredis. That thread starts with the
 * first connection, so a command can fork until then. It lives until the process exits. The main thread passes it one
 * socket at a time, and waits until the relay is in place.
 */
#include "cli/connect/tls.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/arg.h"
#include "base/net/tls_relay.h"
#include "cli/connect/options.h"
#include "cli/lib/report.h"
#include "cli/lib/url.h"

static const struct {
    const char *name;
    enum kw_tls_peer peer;
    enum kw_cli_server server;
} peers[] = {{"proxy", KW_TLS_PROXIES, KW_CLI_SERVER_PROXY},
             {"meta", KW_TLS_META, KW_CLI_SERVER_META},
             {"redis", KW_TLS_NODES, KW_CLI_SERVER_NODE}};

/* The process has one TLS configuration at a time (base/tls/tls.h), so each connection first loads its own. */
static struct profile {
    struct kw_tls_settings settings;
    bool insecure;
    const char *sni;
} cluster_profile, external_profile;
static const struct profile *loaded; /* NULL if none */
static struct kw_tls_uses uses = {.system_cas = true, .no_deadline = true};

static struct {
    pid_t owner; /* the process that has the thread; 0 until it has started */
    uv_loop_t loop;
    uv_async_t wakeup;
    uv_sem_t done;
    uv_mutex_t lock; /* protects the fields below */
    int fd, err;
    const char *host;
    char failure[256];
} relays;

/* ---- Relay thread */

static void on_failed(const char *host KW_UNUSED, const char *why) {
    uv_mutex_lock(&relays.lock);
    (void)snprintf(relays.failure, sizeof(relays.failure), "%s", why);
    uv_mutex_unlock(&relays.lock);
}

static void on_wakeup(uv_async_t *wakeup) {
    uv_mutex_lock(&relays.lock);
    relays.failure[0] = '\0';
    relays.err = kw_tls_relay_start(wakeup->loop, relays.fd, KW_TLS_CLIENT, relays.host, on_failed);
    uv_mutex_unlock(&relays.lock);
    uv_sem_post(&relays.done);
}

static void relays_run(void *unused KW_UNUSED) {
    (void)uv_run(&relays.loop, UV_RUN_DEFAULT);
}

/* Writing to a closed relay also raises SIGPIPE, so exit only if standard output is closed. */
static void on_broken_pipe(int number) {
    struct pollfd out = {.fd = STDOUT_FILENO};
    int saved = errno;
    if (poll(&out, 1, 0) > 0) _exit(128 + number);
    errno = saved;
}

/* Returns 0 or a libuv error. */
static int relays_start(void) {
    int err = uv_loop_init(&relays.loop);
    if (err == 0) err = uv_async_init(&relays.loop, &relays.wakeup, on_wakeup);
    if (err == 0) err = uv_sem_init(&relays.done, 0);
    if (err == 0) err = uv_mutex_init(&relays.lock);
    if (err != 0) return err;

    /* The thread inherits this mask, so that Ctrl-C always interrupts the main thread. */
    sigset_t all, previous;
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, &previous);
    uv_thread_t thread;
    err = uv_thread_create(&thread, relays_run, NULL);
    (void)pthread_sigmask(SIG_SETMASK, &previous, NULL);
    if (err == 0) relays.owner = getpid();
    return err;
}

/* ---- Options */

static bool is_on(enum kw_connect_option option) {
    return kw_connect_options_get(option) != NULL && strcmp(kw_connect_options_get(option), "yes") == 0;
}

/* Rejects invalid combinations, so that a typo never results in a plaintext connection. */
static bool options_check(bool wanted) {
    for (enum kw_connect_option option = KW_CONNECT_TLS; option < KW_CONNECT_CREDENTIALS; option++) {
        const char *value = kw_connect_options_get(option), *name = kw_connect_options[option].name;
        if (kw_connect_options[option].value == NULL && value != NULL && !is_on(option) && strcmp(value, "no") != 0)
            return kw_report_error("Invalid value '%s' for --%s (%s). Use 'yes' or 'no'.", value, name,
                                   kw_connect_options[option].variable);
        if (!wanted && option != KW_CONNECT_TLS && kw_connect_options_values.given[option] != NULL) {
            return kw_report_error("Option --%s requires --tls.", name);
        }
    }
    return true;
}

static bool peers_parse(const char *list) {
    do {
        struct kw_arg word = {list, strcspn(list, ",")};
        size_t i = 0;
        while (i < KW_ARRAY_LEN(peers) && !kw_arg_is(&word, peers[i].name)) i++;
        if (i == KW_ARRAY_LEN(peers))
            return kw_report_error(
                "Invalid value '%.*s' for --tls-for. Use a comma-separated list of proxy, meta and redis.",
                (int)word.len, word.data);
        uses.dials[peers[i].peer] = true;
        list += word.len;
    } while (*list++ != '\0');
    return true;
}

static bool profile_load(const struct profile *profile) {
    static bool handles_sigpipe;
    char why[512];
    loaded = NULL;
    uses.insecure = profile->insecure;
    if (kw_tls_start(&profile->settings, &uses, why, sizeof(why)) != 0)
        return kw_report_error("Cannot set up TLS: %s", why);
    loaded = profile;
    if (!handles_sigpipe) (void)sigaction(SIGPIPE, &(struct sigaction){.sa_handler = on_broken_pipe}, NULL);
    handles_sigpipe = true;
    return true;
}

bool kw_cli_tls_start(void) {
    KW_ASSERT(loaded == NULL);
    bool wanted = is_on(KW_CONNECT_TLS) || kw_connect_options_get(KW_CONNECT_TLS_FOR) != NULL;
    for (size_t i = 0; i < KW_ARRAY_LEN(peers); i++) { /* rediss:// implies --tls, and adds to --tls-for */
        if (kw_cli_url(peers[i].server)->tls) wanted = uses.dials[peers[i].peer] = true;
    }
    if (!options_check(wanted)) return false;
    if (!wanted) return true;
    if (!peers_parse(kw_connect_options_get(KW_CONNECT_TLS_FOR) != NULL ? kw_connect_options_get(KW_CONNECT_TLS_FOR)
                                                                        : "proxy,meta,redis"))
        return false;
    cluster_profile.insecure = is_on(KW_CONNECT_INSECURE);
    cluster_profile.sni = kw_connect_options_get(KW_CONNECT_SNI);
    cluster_profile.settings = (struct kw_tls_settings){
        .client = {kw_connect_options_get(KW_CONNECT_CERT), kw_connect_options_get(KW_CONNECT_KEY)},
        .key_pass = kw_connect_options_get(KW_CONNECT_KEY_PASSPHRASE),
        .ca_cert_file = kw_connect_options_get(KW_CONNECT_CACERT),
        .ca_cert_dir = kw_connect_options_get(KW_CONNECT_CACERTDIR),
        .verify_host = is_on(KW_CONNECT_VERIFY_HOST),
        .ciphers = kw_connect_options_get(KW_CONNECT_CIPHERS),
        .ciphersuites = kw_connect_options_get(KW_CONNECT_CIPHERSUITES),
    };
    return profile_load(&cluster_profile);
}

bool kw_cli_tls_start_external(const struct kw_cli_tls_external *external) {
    KW_ASSERT(external->enabled && !uses.dials[KW_TLS_EXTERNAL]);
    external_profile = (struct profile){
        .settings = {.client = {(char *)external->cert, (char *)external->key},
                     .key_pass = kw_connect_options_get(KW_CONNECT_KEY_PASSPHRASE),
                     .ca_cert_file = (char *)external->cacert,
                     .verify_host = external->verify_host},
        .insecure = external->insecure,
        .sni = external->sni,
    };
    uses.dials[KW_TLS_EXTERNAL] = true;
    return profile_load(&external_profile);
}

void kw_cli_tls_append_options(struct kw_str *out, enum kw_tls_peer peer, bool for_export) {
    const struct profile *profile = peer == KW_TLS_EXTERNAL ? &external_profile : &cluster_profile;
    const char *prefix = for_export ? "target-" : "";
    if (!kw_tls_enabled_for(peer)) return;
    kw_str_printf(out, " --%stls", prefix);
    kw_connect_options_append(out, prefix, "cacert", profile->settings.ca_cert_file);
    if (!for_export) kw_connect_options_append(out, prefix, "cacertdir", profile->settings.ca_cert_dir);
    kw_connect_options_append(out, prefix, "cert", profile->settings.client.cert_file);
    kw_connect_options_append(out, prefix, "key", profile->settings.client.key_file);
    kw_connect_options_append(out, prefix, "sni", profile->sni);
    if (for_export && profile->settings.verify_host) kw_str_printf(out, " --%sverify-host", prefix);
    if (profile->insecure) kw_str_printf(out, " --%sinsecure", prefix);
}

/* ---- Connections */

bool kw_cli_tls_select(enum kw_tls_peer peer, const char **name) {
    const struct profile *profile = peer == KW_TLS_EXTERNAL ? &external_profile : &cluster_profile;
    if (profile->sni != NULL) *name = profile->sni;
    return profile == loaded || profile_load(profile);
}

int kw_cli_tls_secure(int fd, enum kw_tls_peer peer, const char *host) {
    if (!kw_cli_tls_select(peer, &host)) return UV_EINVAL;
    if (relays.owner == 0) {
        int err = relays_start();
        if (err != 0) return err;
    }
    KW_ASSERT(relays.owner == getpid()); /* a forked child lacks the thread, and would wait for it forever */
    uv_mutex_lock(&relays.lock);
    relays.fd = fd;
    relays.host = host;
    uv_mutex_unlock(&relays.lock);
    (void)uv_async_send(&relays.wakeup);
    uv_sem_wait(&relays.done);
    return relays.err;
}

bool kw_cli_tls_failure(char *out, size_t size) {
    uv_mutex_lock(&relays.lock);
    bool failed = snprintf(out, size, "%s", relays.failure) > 0;
    uv_mutex_unlock(&relays.lock);
    return failed;
}
