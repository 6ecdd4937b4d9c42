/*
 * Parses URLs. Error messages never quote one, because any part of a malformed URL may be the password. The last '@'
 * ends the login, so a password needs percent-encoding only for '%', commas and whitespace.
 */
#include "cli/lib/url.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/args.h"
#include "base/config/config.h"
#include "cli/lib/report.h"
#include "cluster/topology/seeds.h"

#define DEFAULT_PORT ":6379"

static struct kw_cli_url urls[KW_CLI_SERVERS];

/* Owns the results until the process exits. */
static struct kw_args results;

const struct kw_cli_url *kw_cli_url(enum kw_cli_server server) {
    KW_ASSERT(server > KW_CLI_SERVER_NONE && server < KW_CLI_SERVERS);
    return &urls[server];
}

/* The functions that return a `const char *` return NULL, or else why the URL is invalid. */

/* Stores a percent-encoded part, unless it is empty. */
static const char *store(char **field, struct kw_arg part) {
    if (part.len == 0) return NULL;
    char *text = kw_strndup(part.data, part.len), *to = text;
    const char *why = NULL;
    for (const char *at = text; *at != '\0' && why == NULL; at++) {
        if (*at != '%') {
            *to++ = *at;
        } else if (isxdigit((unsigned char)at[1]) && isxdigit((unsigned char)at[2]) && strncmp(at, "%00", 3) != 0) {
            *to++ = (char)strtoul((char[]){at[1], at[2], '\0'}, NULL, 16);
            at += 2;
        } else {
            why = "it has an invalid percent-encoding. Write '%' as %25";
        }
    }
    *to = '\0';
    if (why == NULL && *field != NULL && strcmp(*field, text) != 0)
        why = "an earlier URL has another user, password or database, but these servers must share them";
    if (why == NULL && *field == NULL)
        *field = text;
    else
        kw_free(text);
    return why;
}

static const char *parse_login(struct kw_arg login, enum kw_cli_server server) {
    struct kw_arg user = kw_arg_cut(&login, ':');
    if (server == KW_CLI_SERVER_META && user.len > 0 && !kw_arg_equals(user, "default"))
        return "the metadata service has no users. Pass its secret as the password, without a user";
    const char *why = store(&urls[server].user, user);
    return why != NULL ? why : store(&urls[server].password, login);
}

static const char *parse_database(struct kw_arg path, enum kw_cli_server server) {
    uint64_t number = 0;
    if (path.len > 0 && !kw_arg_uint(path, INT32_MAX, &number))
        return "only a database number can follow the port. Options such as '?timeout=5' are not supported";
    if (server == KW_CLI_SERVER_SOURCE) return store(&urls[server].database, path);
    return number == 0 ? NULL : "only the source of an import can have a database. Remove the number after the '/'";
}

static const char *append_address(struct kw_str *out, struct kw_arg address) {
    struct kw_seed seed;
    size_t start = out->len;
    kw_str_append(out, address.data, address.len);
    if (memchr(address.data, ':', address.len) == NULL || address.data[address.len - 1] == ']')
        kw_str_append_text(out, DEFAULT_PORT);
    if (kw_seeds_parse_one(out->data + start, out->len - start, &seed)) return NULL;
    return "its host or port is invalid. Percent-encode any comma or space in the password";
}

/* Appends the address of one entry of a list. */
static const char *parse_entry(struct kw_str *out, struct kw_arg entry, enum kw_cli_server server) {
    const char *separator = memmem(entry.data, entry.len, "://", 3), *end = entry.data + entry.len;
    const char *login_end = memrchr(entry.data, '@', entry.len);
    if (separator == NULL && login_end == NULL) {
        kw_str_append(out, entry.data, entry.len);
        return NULL;
    }
    struct kw_arg scheme = {entry.data, separator != NULL ? (size_t)(separator - entry.data) : 0};
    bool tls = kw_arg_is(&scheme, "rediss");
    if (separator == NULL || (!tls && !kw_arg_is(&scheme, "redis"))) return "it must start with redis:// or rediss://";
    urls[server].tls = urls[server].tls || tls;

    const char *login = separator + 3, *host = login_end != NULL ? login_end + 1 : login;
    struct kw_arg rest = {host, (size_t)(end - host)};
    const char *why = append_address(out, kw_arg_cut(&rest, '/'));
    if (why == NULL) why = parse_database(rest, server);
    if (why == NULL && login_end != NULL)
        why = parse_login((struct kw_arg){login, (size_t)(login_end - login)}, server);
    return why;
}

const char *kw_cli_url_resolve(const char *text, enum kw_cli_server server) {
    static const char *const names[KW_CLI_SERVERS] = {
        [KW_CLI_SERVER_NODE] = "Redis node", [KW_CLI_SERVER_PROXY] = "proxy",   [KW_CLI_SERVER_META] = "metadata node",
        [KW_CLI_SERVER_SOURCE] = "source",   [KW_CLI_SERVER_TARGET] = "target",
    };
    if (server == KW_CLI_SERVER_NONE || (strstr(text, "://") == NULL && strchr(text, '@') == NULL)) return text;
    struct kw_str out = {0};
    size_t len;
    for (const char *entry; (entry = kw_config_syntax_next_item(&text, &len)) != NULL;) {
        if (out.len > 0) kw_str_append_text(&out, ",");
        const char *why = parse_entry(&out, (struct kw_arg){entry, len}, server);
        if (why == NULL) continue;
        kw_report_error("Invalid %s URL: %s.", names[server], why);
        kw_str_deinit(&out);
        return NULL;
    }
    kw_args_add_text(&results, out.data);
    kw_str_deinit(&out);
    return results.argv[results.argc - 1].data;
}
