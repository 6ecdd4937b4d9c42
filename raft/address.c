/* Parses and formats metadata node addresses and peer lists. Every parse error includes a reason. */
#include "raft/address.h"

#include <stdio.h>
#include <string.h>

#include "base/arg.h"
#include "base/error.h"

enum { PORT_MAX = 65535, QUOTED_MAX = 80 };

static const char separators[] = ", \t\r\n";

static int parse_error(char *why, size_t why_size, const char *text, size_t len, const char *reason) {
    int shown = (int)(len > QUOTED_MAX ? QUOTED_MAX : len);
    return kw_error_explain(KW_EINVALID, why, why_size, "'%.*s': %s", shown, text, reason);
}

static bool host_char(char c, bool bracketed) {
    bool alnum = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9');
    return alnum || c == '.' || c == '-' || c == '_' || (bracketed && (c == ':' || c == '%'));
}

static bool host_valid(const char *host, size_t len, bool bracketed) {
    if (len == 0 || len > KW_RAFT_HOST_MAX) return false;
    for (size_t i = 0; i < len; i++) {
        if (!host_char(host[i], bracketed)) return false;
    }
    return true;
}

/* Parses a decimal number from 1 to `max`. Returns 0 if it is invalid. */
static size_t number_parse(const char *at, const char *end, size_t max) {
    uint64_t number;
    return kw_arg_uint((struct kw_arg){at, (size_t)(end - at)}, max, &number) ? number : 0;
}

/* Returns the colon that follows the host, or NULL. */
static const char *find_host_end(const char *text, const char *end, bool bracketed) {
    if (!bracketed) return memchr(text, ':', (size_t)(end - text));
    const char *close = memchr(text, ']', (size_t)(end - text));
    return close && close + 1 < end && close[1] == ':' ? close + 1 : NULL;
}

int kw_raft_address_parse(struct kw_raft_address *out, const char *text, size_t len, char *why, size_t why_size) {
    const char *end = text + len;
    bool bracketed = len > 0 && text[0] == '[';
    const char *colon = find_host_end(text, end, bracketed);
    if (!colon) return parse_error(why, why_size, text, len, "expected host:port");
    const char *host = bracketed ? text + 1 : text;
    size_t host_len = (size_t)(colon - host) - (bracketed ? 1 : 0);
    if (!host_valid(host, host_len, bracketed)) return parse_error(why, why_size, text, len, "invalid host");

    const char *second = memchr(colon + 1, ':', (size_t)(end - colon) - 1);
    unsigned port = (unsigned)number_parse(colon + 1, second ? second : end, PORT_MAX);
    unsigned raft_port = second ? (unsigned)number_parse(second + 1, end, PORT_MAX) : port + KW_RAFT_PORT_OFFSET;
    if (port == 0 || raft_port == 0)
        return parse_error(why, why_size, text, len, "the port must be between 1 and 65535");
    if (raft_port > PORT_MAX) {
        return parse_error(why, why_size, text, len,
                           "the default Raft port (port + 10000) exceeds 65535, so use host:port:raftport");
    }
    if (raft_port == port)
        return parse_error(why, why_size, text, len, "the Raft port must differ from the client port");

    memcpy(out->host, host, host_len);
    out->host[host_len] = '\0';
    out->port = port;
    out->raft_port = raft_port;
    return 0;
}

void kw_raft_address_print(const struct kw_raft_address *address, char out[KW_RAFT_ADDRESS_SIZE]) {
    const char *format = strchr(address->host, ':') ? "[%s]:%u:%u" : "%s:%u:%u";
    snprintf(out, KW_RAFT_ADDRESS_SIZE, format, address->host, address->port, address->raft_port);
}

/* Returns true if the addresses share a host and a port. */
static bool collides(const struct kw_raft_address *a, const struct kw_raft_address *b) {
    if (strcmp(a->host, b->host) != 0) return false;
    return a->port == b->port || a->raft_port == b->raft_port || a->port == b->raft_port || a->raft_port == b->port;
}

static int peer_parse(struct kw_raft_peer *out, const char *token, size_t len, char *why, size_t why_size) {
    const char *equals = memchr(token, '=', len);
    if (!equals) return parse_error(why, why_size, token, len, "expected id=host:port");
    out->id = number_parse(token, equals, SIZE_MAX - 1);
    if (out->id == 0) return parse_error(why, why_size, token, len, "the ID must be a positive integer");
    return kw_raft_address_parse(&out->address, equals + 1, len - (size_t)(equals + 1 - token), why, why_size);
}

static const char *find_conflict(const struct kw_raft_peer *list, int count, const struct kw_raft_peer *peer) {
    for (int i = 0; i < count; i++) {
        if (list[i].id == peer->id) return "duplicate ID";
        if (collides(&list[i].address, &peer->address)) return "duplicate address";
    }
    return NULL;
}

int kw_raft_address_parse_peers(struct kw_raft_peer out[KW_RAFT_PEERS_MAX], const char *text, char *why,
                                size_t why_size) {
    int count = 0;
    for (const char *at = text + strspn(text, separators); *at != '\0'; at += strspn(at, separators)) {
        size_t len = strcspn(at, separators);
        struct kw_raft_peer peer = {0};
        int code = peer_parse(&peer, at, len, why, why_size);
        if (code) return code;
        const char *reason = find_conflict(out, count, &peer);
        if (!reason && count == KW_RAFT_PEERS_MAX) reason = "too many peers (the maximum is 9)";
        if (reason) return parse_error(why, why_size, at, len, reason);
        out[count++] = peer;
        at += len;
    }
    if (count == 0) return parse_error(why, why_size, text, strlen(text), "expected id=host:port ...");
    return count;
}
