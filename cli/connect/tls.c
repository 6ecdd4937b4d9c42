/*
 * Runs the TLS relays on a separate thread, because the main thread blocks in hiredis. That thread lives until the
 * process exits. The main thread passes it one socket at a time, and waits until the relay is in place.
 */
#include "cli/connect/tls.h"

#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/net/relay.h"
#include "cli/connect/credentials.h"
#include "cli/lib/args.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

enum option { TLS, TLS_FOR, CACERT, CACERTDIR, CERT, KEY, SNI, VERIFY_HOST, INSECURE, CIPHERS, CIPHERSUITES, OPTIONS };

static const struct kw_cli_global_option options[OPTIONS] = {
    [TLS] = {"tls", NULL, "KEYWAY_TLS", "Connect with TLS"},
    [TLS_FOR] = {"tls-for", "LIST", "KEYWAY_TLS_FOR",
                 "Use TLS only for these servers: a comma-separated list of proxy, meta and redis"},
    [CACERT] = {"cacert", "FILE", "KEYWAY_TLS_CACERT", "Trust the CA certificates in FILE instead of the system's"},
    [CACERTDIR] = {"cacertdir", "DIR", "KEYWAY_TLS_CACERTDIR", "Trust the CA certificates in DIR"},
    [CERT] = {"cert", "FILE", "KEYWAY_TLS_CERT", "Present this client certificate"},
    [KEY] = {"key", "FILE", "KEYWAY_TLS_KEY", "Use this private key for the client certificate"},
    [SNI] = {"sni", "NAME", "KEYWAY_TLS_SNI", "Send this server name instead of the host name"},
    [VERIFY_HOST] = {"verify-host", NULL, "KEYWAY_TLS_VERIFY_HOST",
                     "Require the server certificate to match the server name"},
    [INSECURE] = {"insecure", NULL, "KEYWAY_TLS_INSECURE", "Skip verification of the server certificate"},
    [CIPHERS] = {"tls-ciphers", "LIST", "KEYWAY_TLS_CIPHERS", "Allow only these TLS 1.2 ciphers"},
    [CIPHERSUITES] = {"tls-ciphersuites", "LIST", "KEYWAY_TLS_CIPHERSUITES", "Allow only these TLS 1.3 cipher suites"},
};

static const struct {
    const char *name;
    enum kw_tls_peer peer;
    enum kw_cli_server server;
} peers[] = {{"proxy", KW_TLS_PROXIES, KW_CLI_SERVER_PROXY},
             {"meta", KW_TLS_META, KW_CLI_SERVER_META},
             {"redis", KW_TLS_NODES, KW_CLI_SERVER_NODE}};

static char *given[OPTIONS]; /* borrowed from main's arguments */

/* The process has one TLS configuration at a time (base/tls/tls.h), so each connection first loads its own. */
static struct profile {
    struct kw_tls_settings settings;
    bool insecure;
    const char *sni;
} cluster_profile, external_profile;
static const struct profile *loaded; /* NULL if none */
static struct kw_tls_uses uses = {.system_cas = true, .no_deadline = true};

static struct {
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
    relays.err = kw_relay_start(wakeup->loop, relays.fd, KW_TLS_CLIENT, relays.host, on_failed);
    uv_mutex_unlock(&relays.lock);
    uv_sem_post(&relays.done);
}

static void relays_run(void *unused KW_UNUSED) {
    sigset_t all; /* Ctrl-C must interrupt the main thread */
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, NULL);
    (void)uv_run(&relays.loop, UV_RUN_DEFAULT);
}

/* Writing to a closed relay also raises SIGPIPE, so exit only if standard output is closed. */
static void on_broken_pipe(int number) {
    struct pollfd out = {.fd = STDOUT_FILENO};
    int saved = errno;
    if (poll(&out, 1, 0) > 0) _exit(128 + number);
    errno = saved;
}

static bool relays_start(void) {
    uv_thread_t thread;
    (void)sigaction(SIGPIPE, &(struct sigaction){.sa_handler = on_broken_pipe}, NULL);
    int err = uv_loop_init(&relays.loop);
    if (err == 0) err = uv_async_init(&relays.loop, &relays.wakeup, on_wakeup);
    if (err == 0) err = uv_sem_init(&relays.done, 0);
    if (err == 0) err = uv_mutex_init(&relays.lock);
    if (err == 0) err = uv_thread_create(&thread, relays_run, NULL);
    if (err != 0) kw_report_error("Cannot start the TLS thread: %s.", uv_strerror(err));
    return err == 0;
}

/* ---- Options */

static char *value_of(enum option option) {
    if (given[option] != NULL) return given[option];
    return kw_cli_credentials_setting(options[option].name, options[option].variable);
}

static bool is_on(enum option option) {
    return value_of(option) != NULL && strcmp(value_of(option), "yes") == 0;
}

int kw_cli_tls_take_options(int argc, char **argv) {
    return kw_cli_args_extract(argc, argv, options, OPTIONS, given);
}

/* Rejects invalid combinations, so that a typo never results in a plaintext connection. */
static bool options_check(bool wanted) {
    for (enum option option = TLS; option < OPTIONS; option++) {
        const char *value = value_of(option), *name = options[option].name;
        if (options[option].value == NULL && value != NULL && !is_on(option) && strcmp(value, "no") != 0) {
            kw_report_error("Invalid value '%s' for --%s (%s). Use 'yes' or 'no'.", value, name,
                            options[option].variable);
            return false;
        }
        if (!wanted && option != TLS && given[option] != NULL) {
            kw_report_error("Option --%s requires --tls.", name);
            return false;
        }
    }
    return true;
}

static bool peers_parse(const char *list) {
    do {
        struct kw_arg word = {list, strcspn(list, ",")};
        size_t i = 0;
        while (i < KW_ARRAY_LEN(peers) && !kw_arg_is(&word, peers[i].name)) i++;
        if (i == KW_ARRAY_LEN(peers)) {
            kw_report_error("Invalid value '%.*s' for --tls-for. Use a comma-separated list of proxy, meta and redis.",
                            (int)word.len, word.data);
            return false;
        }
        uses.dials[peers[i].peer] = true;
        list += word.len;
    } while (*list++ != '\0');
    return true;
}

static bool profile_load(const struct profile *profile) {
    static bool started;
    char why[512];
    loaded = NULL;
    uses.insecure = profile->insecure;
    if (kw_tls_start(&profile->settings, &uses, why, sizeof(why)) != 0) {
        kw_report_error("Cannot set up TLS: %s", why);
        return false;
    }
    loaded = profile;
    started = started || relays_start();
    return started;
}

bool kw_cli_tls_start(void) {
    KW_ASSERT(loaded == NULL);
    bool wanted = is_on(TLS) || value_of(TLS_FOR) != NULL;
    for (size_t i = 0; i < KW_ARRAY_LEN(peers); i++) { /* rediss:// implies --tls, and adds to --tls-for */
        if (kw_cli_url(peers[i].server)->tls) wanted = uses.dials[peers[i].peer] = true;
    }
    if (!options_check(wanted)) return false;
    if (!wanted) return true;
    if (!peers_parse(value_of(TLS_FOR) != NULL ? value_of(TLS_FOR) : "proxy,meta,redis")) return false;
    cluster_profile.insecure = is_on(INSECURE);
    cluster_profile.sni = value_of(SNI);
    cluster_profile.settings = (struct kw_tls_settings){
        .client = {value_of(CERT), value_of(KEY)},
        .key_pass = kw_cli_credentials()->tls_key_passphrase,
        .ca_cert_file = value_of(CACERT),
        .ca_cert_dir = value_of(CACERTDIR),
        .verify_host = is_on(VERIFY_HOST),
        .ciphers = value_of(CIPHERS),
        .ciphersuites = value_of(CIPHERSUITES),
    };
    return profile_load(&cluster_profile);
}

bool kw_cli_tls_start_external(const struct kw_cli_tls_external *external) {
    KW_ASSERT(external->enabled && !uses.dials[KW_TLS_EXTERNAL]);
    external_profile = (struct profile){
        .settings = {.client = {(char *)external->cert, (char *)external->key},
                     .key_pass = kw_cli_credentials()->tls_key_passphrase,
                     .ca_cert_file = (char *)external->cacert,
                     .verify_host = external->verify_host},
        .insecure = external->insecure,
        .sni = external->sni,
    };
    uses.dials[KW_TLS_EXTERNAL] = true;
    return profile_load(&external_profile);
}

void kw_cli_tls_help(void) {
    (void)puts("\nTLS options (for every command except 'local'):");
    for (enum option option = TLS; option < OPTIONS; option++) {
        char help[160];
        (void)snprintf(help, sizeof(help), "%s (%s)", options[option].help, options[option].variable);
        kw_cli_help_option(stdout, options[option].name, options[option].value, help);
    }
    (void)puts("\nYou can also set each TLS option with the environment variable in parentheses.\n"
               "Use 'yes' or 'no' for options that take no value. If the private key has a\n"
               "passphrase, put it in the credentials file or set KEYWAY_TLS_KEY_FILE_PASS.");
}

/* ---- Connections */

bool kw_cli_tls_select(enum kw_tls_peer peer, const char **name) {
    const struct profile *profile = peer == KW_TLS_EXTERNAL ? &external_profile : &cluster_profile;
    if (profile->sni != NULL) *name = profile->sni;
    return profile == loaded || profile_load(profile);
}

int kw_cli_tls_secure(int fd, enum kw_tls_peer peer, const char *host) {
    if (!kw_cli_tls_select(peer, &host)) return UV_EINVAL;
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
