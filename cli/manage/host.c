/*
 * `keyway-cli host`: takes a host out of service, and puts it back. A drain is recorded first, so that nothing returns
 * to the host. The command then follows the leader's plan (meta/hosts/host_plan.h) until no step is left, and finally
 * drains the host's proxies.
 *
 * keyway-host.service runs both actions, with --shutdown and --boot. A shutdown cannot be refused, so that drain moves
 * what it can. It leaves the proxies alone, because they drain on SIGTERM.
 */
#include <ifaddrs.h>
#include <netdb.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/net/address.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/manage/proxy.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/host.h"

enum { ON_DRAIN = 1, ON_RESUME = 2 };
enum {
    POLL_MS = 100,
    RETRY_MS = 2000,        /* between attempts; each failover pauses writes */
    FAILOVER_MS = 20000,    /* longer than the leader's own failover timeout */
    NEW_LEADER_MS = 1500,   /* until a new leader has heard from the other processes */
    OTHER_HOSTS_MS = 1000,  /* until hosts that shut down together have all recorded it */
    REGISTRATION_MS = 6000, /* until a proxy that has just started is registered */
    ERROR_SIZE = 256,
};

static struct {
    bool shuts_down, boots;
    unsigned timeout_s;
} request = {.timeout_s = 60};

/* ---- Selecting the host */

static bool is_same_address(const struct sockaddr *one, const struct sockaddr *other) {
    if (one == NULL || one->sa_family != other->sa_family) return false;
    const struct sockaddr_in *one4 = (const void *)one, *other4 = (const void *)other;
    const struct sockaddr_in6 *one6 = (const void *)one, *other6 = (const void *)other;
    if (one->sa_family == AF_INET) return one4->sin_addr.s_addr == other4->sin_addr.s_addr;
    return memcmp(&one6->sin6_addr, &other6->sin6_addr, sizeof(one6->sin6_addr)) == 0;
}

static bool is_local(const char *host) {
    struct addrinfo *addresses = NULL;
    struct ifaddrs *interfaces = NULL;
    bool found = false;
    if (getaddrinfo(host, NULL, &(struct addrinfo){.ai_socktype = SOCK_STREAM}, &addresses) != 0) return false;
    if (getifaddrs(&interfaces) != 0) interfaces = NULL;
    for (const struct addrinfo *address = addresses; address != NULL; address = address->ai_next) {
        /* Debian resolves a host's own name to 127.0.1.1, which no interface lists. */
        found |= kw_address_is_loopback(address->ai_addr);
        for (const struct ifaddrs *interface = interfaces; interface != NULL; interface = interface->ifa_next)
            found |= is_same_address(interface->ifa_addr, address->ai_addr);
    }
    freeifaddrs(interfaces);
    freeaddrinfo(addresses);
    return found;
}

/* Adds the host if it is the one that the user means. Every host's sidecar proxy registers a loopback address. */
static void consider(const struct kw_cli_context *cli, struct kw_arg host, json_t *names) {
    const char *name = KW_CLI_TEXT("%.*s", (int)host.len, host.data);
    bool is_loopback = kw_address_is_loopback_host(name) || strcmp(name, "localhost") == 0;
    bool matches = cli->arg_count > 0 ? strcmp(name, cli->args[0]) == 0 : !is_loopback && is_local(name);
    if (matches) (void)json_object_set_new(names, name, json_true());
}

static bool consider_processes(const struct kw_cli_context *cli, const char *list, const char *action, json_t *names) {
    const redisReply *processes = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, list, action, NULL);
    KW_REDIS_REPLY_FOREACH (process, processes)
        consider(cli, kw_host_of(kw_arg_of(kw_redis_reply_map_string(process, "address"))), names);
    return processes != NULL;
}

/*
 * Adds the cluster's names for the host as keys. There are several if, say, its Redis nodes announce an IP address and
 * its metadata node a host name. Returns false if a call failed.
 */
static bool find_names(const struct kw_cli_context *cli, json_t *names) {
    const redisReply *drained = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "HOST", "DRAINED", NULL);
    if (drained == NULL) return false;
    KW_REDIS_REPLY_FOREACH (entry, drained) consider(cli, kw_arg_of(kw_redis_reply_map_string(entry, "host")), names);
    if (request.boots) return true;
    if (!consider_processes(cli, "NODES", NULL, names) || !consider_processes(cli, "META", "LIST", names)) return false;
    /* A host with only a proxy may never boot again, and its record would stay forever. */
    return request.shuts_down || consider_processes(cli, "PROXIES", NULL, names);
}

static int report_unknown_host(const struct kw_cli_context *cli) {
    if (request.boots || request.shuts_down) {
        (void)puts(request.boots ? "The host is not drained." : "The host has no Redis node or metadata node.");
        return KW_EXIT_OK;
    }
    return KW_FAIL(KW_EXIT_FAILED,
                   "The cluster has no process on %s. Pass a host as `keyway-cli status` shows it, without a port.",
                   cli->arg_count > 0 ? cli->args[0] : "this host");
}

static int for_each_name(struct kw_cli_context *cli, int (*action)(struct kw_cli_context *cli, const char *host)) {
    json_t *names = json_object();
    int code = KW_EXIT_OK;
    if (!find_names(cli, names)) {
        code = kw_cli_meta_failed(cli->meta, cli->command);
    } else if (json_object_size(names) == 0) {
        code = report_unknown_host(cli);
    }
    for (void *at = json_object_iter(names); at != NULL && code != KW_EXIT_FAILED;
         at = json_object_iter_next(names, at)) {
        int result = action(cli, json_object_iter_key(at));
        if (result != KW_EXIT_OK) code = result;
    }
    json_decref(names);
    return code;
}

/* ---- Proxies */

/* Drains the host's proxies, or cancels their drains. Returns false after reporting an error. */
static bool drain_proxies(struct kw_cli_context *cli, const char *host, bool cancel) {
    const redisReply *proxies = kw_cli_meta_query(cli->meta, "PROXIES", cli->command);
    bool ok = proxies != NULL;
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        char error[ERROR_SIZE];
        const char *address = kw_redis_reply_map_string(proxy, "address");
        if (!kw_host_runs(host, kw_arg_of(address))) continue;
        redisContext *link =
            kw_cli_link_open_at(&kw_cli_credentials()->proxy, address, cli->timeout_s * 1000, error, sizeof(error));
        if (link == NULL) {
            ok = kw_report_error("Cannot connect to the proxy at %s: %s. If it has stopped, run `keyway-cli proxy "
                                 "remove %s`. Then repeat this command.",
                                 address, error, address);
        } else if (kw_cli_proxy_drain(link, address, cancel) != KW_EXIT_OK) {
            ok = false;
        }
        redisFree(link);
    }
    return ok;
}

/* ---- drain */

/* Returns the plan, which the caller frees, or NULL after reporting an error. */
static redisReply *read_plan(struct kw_cli_context *cli, const char *host) {
    const char *option = request.shuts_down ? "SHUTDOWN" : NULL;
    const redisReply *plan = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "HOST", "PLAN", host, option, NULL);
    return kw_cli_command_meta_succeeded(cli, plan) ? kw_cli_meta_keep(cli->meta, plan) : NULL;
}

/* Returns KW_EXIT_DEGRADED after printing the risks under `heading`, if there are any. */
static int check_risks(struct kw_cli_context *cli, const char *host, const char *heading) {
    for (uint64_t deadline_ms = kw_clock_ms() + NEW_LEADER_MS;; kw_process_pause_ms(POLL_MS)) {
        redisReply *plan = read_plan(cli, host);
        if (plan == NULL) return KW_EXIT_FAILED;
        const redisReply *risks = kw_redis_reply_map_get(plan, "risks");
        bool is_safe = kw_redis_reply_len(risks) == 0, expired = kw_clock_ms() >= deadline_ms;
        if (!is_safe && expired) {
            kw_report_error("%s", heading);
            KW_REDIS_REPLY_FOREACH (risk, risks) (void)fprintf(stderr, "  %s\n", kw_redis_reply_string(risk));
        }
        freeReplyObject(plan);
        if (is_safe) return KW_EXIT_OK;
        if (expired) return KW_EXIT_DEGRADED;
    }
}

/* A failure is only reported, because the next plan shows whether the failover is still needed. */
static void fail_over(struct kw_cli_context *cli, const redisReply *failover) {
    const char *from = kw_redis_reply_string(kw_redis_reply_at(failover, 0)),
               *to = kw_redis_reply_string(kw_redis_reply_at(failover, 1));
    if (!kw_cli_change("promote %s to replace %s", to, from)) return;
    cli->meta->block_ms = FAILOVER_MS;
    bool promoted = kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "FAILOVER", from, "TO", to, NULL) != NULL;
    cli->meta->block_ms = 0;
    if (!promoted) {
        kw_report_progress("Could not promote %s yet (%s).", to, cli->meta->error);
        kw_process_pause_ms(RETRY_MS);
        return;
    }
    kw_report_progress("Promoted %s to primary, replacing %s.", to, from);
    /* A former primary that stops before it has rejoined its shard holds up slot migrations until it returns. */
    const redisReply *nodes = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "NODES", NULL);
    const char *id =
        KW_CLI_TEXT("%s", kw_redis_reply_map_string(kw_redis_reply_find_map(nodes, "address", from), "id"));
    if (nodes != NULL) (void)kw_cli_cluster_wait_in_sync(cli->meta, id);
}

/*
 * Each failover needs a fresh plan. During the previous one, the successor's host may have begun to shut down, and it
 * would stop in the middle of the promotion. Returns false after reporting an error.
 */
static bool follow_plan(struct kw_cli_context *cli, const char *host) {
    char reported[KW_CLI_TEXT_SIZE] = "";
    size_t attempts = 0; /* the shards take turns, so one that keeps failing does not hold up the others */
    for (uint64_t deadline_ms = kw_clock_ms() + request.timeout_s * 1000ULL;; kw_process_pause_ms(POLL_MS)) {
        redisReply *plan = read_plan(cli, host);
        if (plan == NULL) return false;
        const redisReply *failovers = kw_redis_reply_map_get(plan, "failovers");
        const char *wait = kw_redis_reply_string(kw_redis_reply_at(kw_redis_reply_map_get(plan, "waits"), 0));
        bool done = cli->dry_run || (kw_redis_reply_len(failovers) == 0 && wait[0] == '\0');
        bool expired = kw_clock_ms() >= deadline_ms;
        if (!done && wait[0] != '\0' && strcmp(wait, reported) != 0)
            kw_report_progress("Waiting for %s.", kw_cli_format_text(reported, "%s", wait));
        if (cli->dry_run) {
            KW_REDIS_REPLY_FOREACH (failover, failovers) fail_over(cli, failover);
        } else if (!expired && kw_redis_reply_len(failovers) > 0) {
            fail_over(cli, kw_redis_reply_at(failovers, attempts++ % kw_redis_reply_len(failovers)));
        }
        freeReplyObject(plan);
        if (done) return true;
        if (expired) break;
    }
    return kw_report_error("The drain of host %s did not finish within %us, so stopping it may fail requests. Run "
                           "`keyway-cli status`, then repeat this command or run `keyway-cli host resume %s`.",
                           host, request.timeout_s, host);
}

static bool record_drain(struct kw_cli_context *cli, const char *host) {
    const char *option = cli->force ? "FORCE" : NULL;
    if (request.shuts_down) option = "SHUTDOWN";
    if (!kw_cli_change("drain host %s", host)) return true;
    if (!kw_cli_command_meta_succeeded(
            cli, kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "HOST", "DRAIN", host, option, NULL)))
        return false;
    /* If all hosts power off together, the first must not hand its primaries to one that stops during the failover. */
    if (request.shuts_down) kw_process_pause_ms(OTHER_HOSTS_MS);
    return true;
}

static int drain_host(struct kw_cli_context *cli, const char *host) {
    KW_ASSERT(!request.boots);
    bool must_be_safe = !cli->force && !request.shuts_down;
    if (must_be_safe) {
        int code = check_risks(cli, host, KW_CLI_TEXT("Cannot drain host %s safely:", host));
        if (code == KW_EXIT_DEGRADED) (void)fputs("No changes were made. To drain it anyway, pass --force.\n", stderr);
        if (code != KW_EXIT_OK) return KW_EXIT_FAILED;
    }
    if (!record_drain(cli, host) || !follow_plan(cli, host)) return KW_EXIT_FAILED;
    if (!request.shuts_down && !drain_proxies(cli, host, false)) return KW_EXIT_FAILED;
    if (cli->dry_run) {
        if (!must_be_safe)
            (void)check_risks(cli, host, KW_CLI_TEXT("Warning: If host %s stops after this drain:", host));
        return KW_EXIT_OK;
    }
    int code = check_risks(cli, host, KW_CLI_TEXT("Drained host %s as far as possible. If it stops now:", host));
    if (code != KW_EXIT_OK) return code;
    if (request.shuts_down) {
        (void)printf("Drained host %s for its shutdown.\n", host);
    } else {
        (void)printf("Drained host %s. You can shut it down. Afterward, run `keyway-cli host resume %s`.\n", host,
                     host);
    }
    return KW_EXIT_OK;
}

static int drain(struct kw_cli_context *cli) {
    /* If all hosts power off together, no leader returns, and waiting for one would only delay the shutdown. */
    if (request.shuts_down) cli->meta->is_patient = false;
    return for_each_name(cli, drain_host);
}

/* ---- resume */

/* A proxy forgets its drain when it restarts, so a load balancer would send clients back to the host. */
static int keep_drained(struct kw_cli_context *cli, const char *host) {
    kw_report_progress("An operator has drained host %s, so it stays drained until `keyway-cli host resume`.", host);
    kw_process_pause_ms(REGISTRATION_MS);
    const redisReply *drained = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "HOST", "DRAINED", NULL);
    if (!kw_cli_command_meta_succeeded(cli, drained)) return KW_EXIT_FAILED;
    bool was_resumed = kw_redis_reply_find_map(drained, "host", host) == NULL;
    return was_resumed || drain_proxies(cli, host, false) ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static int resume_host(struct kw_cli_context *cli, const char *host) {
    KW_ASSERT(!request.shuts_down);
    if (!kw_cli_change("resume host %s", host)) return KW_EXIT_OK;
    const char *option = request.boots ? "BOOT" : NULL;
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "HOST", "RESUME", host, option, NULL);
    if (!kw_cli_command_meta_succeeded(cli, reply)) return KW_EXIT_FAILED;
    if (request.boots) {
        const redisReply *drained = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "HOST", "DRAINED", NULL);
        if (!kw_cli_command_meta_succeeded(cli, drained)) return KW_EXIT_FAILED;
        if (kw_redis_reply_find_map(drained, "host", host) != NULL) return keep_drained(cli, host);
    } else if (!drain_proxies(cli, host, true)) {
        return KW_EXIT_FAILED;
    }
    (void)printf("Host %s is in service.\n", host);
    return KW_EXIT_OK;
}

/* After all hosts were off, the metadata service has no leader until most of them have booted. */
static int resume(struct kw_cli_context *cli) {
    for (;; kw_process_pause_ms(RETRY_MS)) {
        cli->meta->code = 0;
        int code = for_each_name(cli, resume_host), err = cli->meta->code;
        bool is_outage = err == KW_EUNREACHABLE || err == KW_ENOTLEADER || err == KW_EINDOUBT;
        if (code == KW_EXIT_OK || !request.boots || !is_outage) return code;
    }
}

static const struct kw_cli_option options[] = {
    {"force", NULL, "Skip the safety checks, and move whatever can be moved without losing writes",
     .flag = &kw_cli.force, .actions = ON_DRAIN},
    {"timeout", "SECONDS", "Stop trying to move the primaries and the leadership after this long (default: 60)",
     .number = &request.timeout_s, .min = 1, .max = 24 * 3600, .actions = ON_DRAIN},
    {"shutdown", NULL,
     "Drain only until the next boot, skip the safety checks, and let the proxies drain when they stop",
     .flag = &request.shuts_down, .actions = ON_DRAIN},
    {"boot", NULL, "Undo only a drain with --shutdown, and keep trying until the metadata service responds",
     .flag = &request.boots, .actions = ON_RESUME},
    {0},
};

static const struct kw_cli_command actions[] = {
    {"drain", drain, ON_DRAIN, .max_args = 1, .synopsis = "[HOST]",
     .interrupted = "Run the same command again to finish, or `keyway-cli host resume` to undo it."},
    {"resume", resume, ON_RESUME, .max_args = 1, .synopsis = "[HOST]", .interrupted = KW_CLI_RUN_AGAIN},
    {0},
};

const struct kw_cli_command kw_cli_host_command = {
    .name = "host",
    .options = options,
    .needs = KW_CLI_META,
    .actions = actions,
};
