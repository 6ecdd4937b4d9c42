/*
 * The address of a metadata node: host, client port (RESP) and Raft port. The text form is "host:port[:raftport]", with
 * IPv6 hosts in brackets. The Raft port defaults to the client port + 10000. No I/O; thread-safe.
 */
#pragma once

#include "base/base.h"

enum { KW_RAFT_HOST_MAX = 255, KW_RAFT_ADDRESS_SIZE = 288, KW_RAFT_PEERS_MAX = 9, KW_RAFT_PORT_OFFSET = 10000 };

struct kw_raft_address {
    char host[KW_RAFT_HOST_MAX + 1]; /* without brackets */
    unsigned port;                   /* RESP */
    unsigned raft_port;
};

struct kw_raft_peer {
    uint64_t id;
    struct kw_raft_address address;
};

/* Returns 0, or KW_EINVALID with the reason in `why`. */
int kw_raft_address_parse(struct kw_raft_address *out, const char *text, size_t len, char *why, size_t why_size);
/* Formats the full "host:port:raftport" form, which the Raft configuration stores. */
void kw_raft_address_print(const struct kw_raft_address *address, char out[KW_RAFT_ADDRESS_SIZE]);
/*
 * Parses "1=host:port[:raftport] 2=...", separated by spaces or commas. Returns the number of peers, or KW_EINVALID,
 * which includes duplicate IDs and addresses.
 */
int kw_raft_address_parse_peers(struct kw_raft_peer out[KW_RAFT_PEERS_MAX], const char *text, char *why,
                                size_t why_size);
