/*
 * Validates incoming messages before libraft parses them, because libraft trusts length fields and can read out of
 * bounds. A message passes if its lengths are consistent and within the limits below. Payloads are only counted.
 *
 * In libraft 0.22, a message is a 16-byte preamble (type, format version, header length), a header, and a payload whose
 * length the header determines. Integers are little-endian. Later versions may extend the headers.
 *
 * No I/O, except for kw_raft_filter_watch.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

enum {
    KW_RAFT_FILTER_PREAMBLE = 16,
    KW_RAFT_FILTER_HEADER_MAX = 64 * 1024, /* about 4,000 entries per message; libraft sends 32 */
    KW_RAFT_FILTER_SERVERS_MAX = 64,       /* per configuration */
};
#define KW_RAFT_FILTER_ENTRIES_BYTES_MAX  ((uint64_t)1 << 30)
#define KW_RAFT_FILTER_SNAPSHOT_BYTES_MAX ((uint64_t)1 << 32)

struct kw_raft_filter {
    unsigned type, version;
    uint64_t header_len, payload_len; /* payload_len is set from the header */
};

/* Validates a preamble. Returns false to reject the message. */
bool kw_raft_filter_preamble(struct kw_raft_filter *filter, const unsigned char bytes[KW_RAFT_FILTER_PREAMBLE]);
/* Validates the `header_len` bytes that follow it. */
bool kw_raft_filter_header(struct kw_raft_filter *filter, const unsigned char *header);

/* A socket handle with its filter state. transport.c allocates it, and libraft frees it. */
struct kw_filtered {
    uv_tcp_t tcp; /* must be first: libraft sees only this */
    uv_alloc_cb alloc;
    uv_read_cb read; /* libraft's callbacks */
    uint64_t peer_id;
    struct kw_raft_filter filter;
    enum { KW_RAFT_FILTER_IN_PREAMBLE, KW_RAFT_FILTER_IN_HEADER, KW_RAFT_FILTER_IN_PAYLOAD } part;
    const unsigned char *base; /* libraft's buffer for the current part */
    uint64_t got, want;        /* bytes received and expected in this part */
    uint64_t *unchecked;       /* counts connections that could not be filtered */
};

/*
 * Inserts the filter after libraft has started reading from the socket. An invalid message is logged and closes the
 * connection. If libraft reads in an unexpected way, the filter logs that, increments `*unchecked` and detaches. The
 * counter must outlive the connection.
 */
void kw_raft_filter_watch(struct kw_filtered *stream, uint64_t peer_id, uint64_t *unchecked);
