/* Certificates are usually issued together, so those that expire on the same day share a sentence. */
#include "cli/inspect/certificates.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/alloc.h"
#include "cli/connect/meta.h"
#include "cli/lib/format.h"
#include "cluster/redis_reply.h"

enum { HOUR_S = 3600, DAY_S = 24 * HOUR_S };
enum { WARNING_S = 14 * DAY_S }; /* as in the alert KeywayCertificateExpiring */
enum { NAMED_MAX = 12, DATE_SIZE = 32 };

static const char *const server_types[KW_TLS_PEERS] = {
    [KW_TLS_NODES] = "Redis node", [KW_TLS_META] = "metadata node", [KW_TLS_PROXIES] = "proxy"};

/* ---- Servers */

void kw_cli_certificates_add(struct kw_cli_certificates *all, enum kw_tls_peer peer, const char *address,
                             struct kw_tls_expiry reported) {
    KW_ASSERT(server_types[peer] != NULL);
    all->servers = kw_realloc(all->servers, (all->count + 1) * sizeof(*all->servers));
    struct kw_cli_certificate_probe *server = &all->servers[all->count++];
    *server = (struct kw_cli_certificate_probe){.peer = peer, .expiry = reported};
    (void)snprintf(server->address, sizeof(server->address), "%s", address);
}

void kw_cli_certificates_add_list(struct kw_cli_certificates *all, enum kw_tls_peer peer, const redisReply *list) {
    KW_REDIS_REPLY_FOREACH (server, list)
        kw_cli_certificates_add(all, peer, kw_redis_reply_map_string(server, "address"),
                                kw_cli_meta_certificate_expiry(server));
}

static int64_t expiry_in_info(const char *info, const char *field) {
    if (kw_redis_reply_info_find(info, field) == NULL) return 0;
    return time(NULL) + kw_redis_reply_info_number(info, field);
}

void kw_cli_certificates_add_proxy(struct kw_cli_certificates *all, const char *address, const char *info) {
    struct kw_tls_expiry reported = {
        .server_s = expiry_in_info(info, "tls_server_cert_expires_in_seconds"),
        .client_s = expiry_in_info(info, "tls_client_cert_expires_in_seconds"),
        .ca_s = expiry_in_info(info, "tls_ca_cert_expires_in_seconds"),
    };
    kw_cli_certificates_add(all, KW_TLS_PROXIES, address, reported);
}

void kw_cli_certificates_deinit(struct kw_cli_certificates *all) {
    kw_free(all->servers);
    kw_str_deinit(&all->expired);
    kw_str_deinit(&all->expiring);
    kw_str_deinit(&all->unknown);
}

/* ---- Groups */

struct group {
    const char *kind;     /* such as "CA certificate" */
    int64_t expiry_s;     /* the earliest */
    struct kw_str owners; /* owned; the first NAMED_MAX */
    unsigned owner_count;
};

struct check {
    int64_t now_s, first_expiry_s;
    struct group *groups; /* owned */
    size_t group_count;
};

static void add_owner(struct group *group, const char *owner) {
    group->owner_count++;
    if (group->owner_count > NAMED_MAX) return;
    kw_str_printf(&group->owners, "%s%s", group->owner_count > 1 ? ", " : "", owner);
}

static void print_owners(const struct group *group, struct kw_str *out) {
    if (group->owner_count > 0) kw_str_append_text(out, group->owners.data);
    if (group->owner_count > NAMED_MAX) kw_str_printf(out, " and %u more", group->owner_count - NAMED_MAX);
}

static bool has_expired(const struct check *check, int64_t expiry_s) {
    return expiry_s <= check->now_s;
}

static struct group *group_for(struct check *check, const char *kind, int64_t expiry_s) {
    for (size_t i = 0; i < check->group_count; i++) {
        struct group *group = &check->groups[i];
        if (strcmp(group->kind, kind) != 0 || group->expiry_s / DAY_S != expiry_s / DAY_S) continue;
        if (has_expired(check, group->expiry_s) == has_expired(check, expiry_s)) return group;
    }
    check->groups = kw_realloc(check->groups, (check->group_count + 1) * sizeof(*check->groups));
    struct group *group = &check->groups[check->group_count++];
    *group = (struct group){.kind = kind, .expiry_s = expiry_s};
    return group;
}

static void check_certificate(struct check *check, const char *kind, const char *owner, int64_t expiry_s) {
    if (expiry_s == 0) return;
    if (check->first_expiry_s == 0 || expiry_s < check->first_expiry_s) check->first_expiry_s = expiry_s;
    if (expiry_s - check->now_s > WARNING_S) return;
    struct group *group = group_for(check, kind, expiry_s);
    if (expiry_s < group->expiry_s) group->expiry_s = expiry_s;
    add_owner(group, owner);
}

static void check_owner(struct check *check, const char *owner, struct kw_tls_expiry expiry) {
    check_certificate(check, "TLS certificate", owner, expiry.server_s);
    /* Most processes use one certificate for both roles. */
    if (expiry.client_s != expiry.server_s) check_certificate(check, "TLS client certificate", owner, expiry.client_s);
    check_certificate(check, "CA certificate", owner, expiry.ca_s);
}

/* ---- Results */

/* Appends a phrase such as "expires in 10 days (2027-01-12 06:00 UTC)". */
static void print_expiry(int64_t expiry_s, int64_t now_s, struct kw_str *out) {
    char date[DATE_SIZE] = "";
    struct tm utc;
    if (gmtime_r(&(time_t){expiry_s}, &utc) != NULL) (void)strftime(date, sizeof(date), "%Y-%m-%d %H:%M UTC", &utc);
    long long left_s = expiry_s - now_s;
    if (left_s <= 0) {
        kw_str_append_text(out, "has expired");
    } else if (left_s < 2 * HOUR_S) {
        kw_str_append_text(out, "expires within 2 hours");
    } else if (left_s < 2 * DAY_S) {
        kw_str_printf(out, "expires in %lld hours", left_s / HOUR_S);
    } else {
        kw_str_printf(out, "expires in %lld days", (left_s + DAY_S / 2) / DAY_S);
    }
    kw_str_printf(out, " (%s)", date);
}

static void print_group(const struct group *group, int64_t now_s, struct kw_str *out) {
    kw_str_printf(out, "A %s ", group->kind);
    print_expiry(group->expiry_s, now_s, out);
    kw_str_append_text(out, " on ");
    print_owners(group, out);
    kw_str_append_text(out, ".\n");
}

void kw_cli_certificates_check(struct kw_cli_certificates *all) {
    kw_cli_certificate_probe_all(all->servers, all->count);
    struct check check = {.now_s = time(NULL)};
    struct group unknown = {0};
    for (size_t i = 0; i < all->count; i++) {
        const struct kw_cli_certificate_probe *server = &all->servers[i];
        const char *owner = KW_CLI_TEXT("%s %s", server_types[server->peer], server->address);
        if (kw_cli_certificate_probe_is_unknown(server)) add_owner(&unknown, owner);
        check_owner(&check, owner, server->expiry);
    }
    check_owner(&check, "this keyway-cli", kw_tls_stats().expiry);

    all->first_expiry_s = check.first_expiry_s;
    print_owners(&unknown, &all->unknown);
    kw_str_deinit(&unknown.owners);
    for (size_t i = 0; i < check.group_count; i++) {
        struct group *group = &check.groups[i];
        print_group(group, check.now_s, has_expired(&check, group->expiry_s) ? &all->expired : &all->expiring);
        kw_str_deinit(&group->owners);
    }
    kw_free(check.groups);
}

void kw_cli_certificates_print(const struct kw_cli_certificates *all, struct kw_str *out) {
    if (all->first_expiry_s == 0) return;
    kw_str_append_text(out, "tls       the first certificate ");
    print_expiry(all->first_expiry_s, time(NULL), out);
    kw_str_append_text(out, "\n");
    if (all->unknown.len > 0) kw_cli_format_paragraph(out, "          not checked: ", kw_arg_of(all->unknown.data));
}
