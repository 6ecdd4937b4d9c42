/* Fuzzes the PROXY protocol parser. Neither more input nor the bytes after a header may change a final result. */
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/net/proxy_protocol.h"

/* Parses an exact copy, so that the sanitizer sees any read past `len`. */
static enum kw_proxy_header_status parse(struct kw_proxy_header *header, const uint8_t *data, size_t len) {
    char *copy = calloc(1, len ? len : 1);
    KW_ASSERT(copy);
    if (len) memcpy(copy, data, len);
    enum kw_proxy_header_status status = kw_proxy_protocol_parse_header(header, copy, len);
    free(copy);
    return status;
}

static bool same_text(const union kw_address *a, const union kw_address *b) {
    char first[KW_ADDRESS_TEXT_SIZE], second[KW_ADDRESS_TEXT_SIZE];
    kw_address_format(a, first, sizeof(first));
    kw_address_format(b, second, sizeof(second));
    return strcmp(first, second) == 0;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_proxy_header header, other;
    enum kw_proxy_header_status status = parse(&header, data, size), early = parse(&other, data, size / 2);
    KW_ASSERT(early == KW_PROXY_HEADER_INCOMPLETE || early == status);
    KW_ASSERT(status != KW_PROXY_HEADER_INCOMPLETE || size < KW_PROXY_HEADER_MAX);
    if (status != KW_PROXY_HEADER_OK) return 0;
    KW_ASSERT(header.len <= size && header.len <= KW_PROXY_HEADER_MAX);
    KW_ASSERT((header.origin.peer.any.sa_family == AF_UNSPEC) == (header.origin.local.any.sa_family == AF_UNSPEC));
    KW_ASSERT(parse(&other, data, header.len - 1) == KW_PROXY_HEADER_INCOMPLETE);
    KW_ASSERT(parse(&other, data, header.len) == KW_PROXY_HEADER_OK && other.len == header.len);
    KW_ASSERT(same_text(&header.origin.peer, &other.origin.peer) &&
              same_text(&header.origin.local, &other.origin.local));
    return 0;
}
