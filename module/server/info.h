/* What the module reads from INFO. Each call builds a section of it. A missing number counts as 0. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

struct kw_replication_info {
    long long offset;             /* of a replica, the one that it has applied */
    char history[RM_NODE_ID_LEN]; /* the replication ID, or zeros */
};

struct kw_aof_info {
    long long size, base_size, buffered; /* in bytes */
    bool is_rewriting;                   /* a rewrite that has failed is scheduled again, which counts too */
    long long offset;                    /* of the replication stream */
    bool has_synced;                     /* false for a replica that has not synchronized since it started */
};

/* A replica's link to its primary. */
struct kw_link_info {
    long long silence_s;            /* since it last received data; not positive if there is no link */
    long long offset, backlog_size; /* this node's own, in bytes */
};

/* Counts the sections that were read through the module API, which the statistics of the server omit. */
long long kw_server_info_read_count(void);
/* Makes the reads of the next moment cheaper, at the price of showing them in MONITOR. Their results do not change. */
void kw_server_info_expect_frequent_reads(void);
struct kw_replication_info kw_server_info_replication(bool as_replica);
/* Returns true if that is the node's current or previous replication ID. */
bool kw_server_info_has_history(const char history[RM_NODE_ID_LEN]);
struct kw_aof_info kw_server_info_aof(void);
/* These count the errors that the server has sent to anyone, and to its primary. CONFIG RESETSTAT resets them. */
long long kw_server_info_error_replies(void);
long long kw_server_info_rejected_replication(void);
/*
 * Returns a digest of the error statistics, which changes with either count and takes a tenth of the time. Returns 0 if
 * there is none, as while reads are not frequent.
 */
uint64_t kw_server_info_error_digest(void);
/* Returns true if the last rewrite of the append-only file has failed. */
bool kw_server_info_rewrite_has_failed(void);
struct kw_link_info kw_server_info_primary_link(void);
/* Counts the calls of CLIENT PAUSE, including the module's. CONFIG RESETSTAT resets it too. */
long long kw_server_info_client_pauses(void);
bool kw_server_info_is_valkey(void);
/* Returns the classes of the keyspace events that report a change. */
int kw_server_info_change_events(void);
/* Returns true while the server reads its configuration, and false during MODULE LOAD. */
bool kw_server_info_is_starting(void);
/* Copies the path of the configuration file, which is empty if there is none. */
void kw_server_info_config_file(char *path, size_t size);

enum kw_eviction_policy {
    KW_EVICTS_NOTHING,
    KW_EVICTS_VOLATILE, /* only keys with an expiry time */
    KW_EVICTS_COLDEST,  /* any key, by how recently or how often it was used */
    KW_EVICTS_RANDOM,   /* any key; also stands for an unknown policy */
};

enum kw_eviction_policy kw_server_info_eviction_policy(void);
/* Returns false if the server reports that no hash has a field with a TTL. */
bool kw_server_info_may_have_field_ttls(void);
/* In bytes, or 0 if there is no limit. */
long long kw_server_info_maxmemory(void);

/* Takes the reply to INFO memory. Returns true if the server may evict the keys that have an expiry time. */
static inline bool kw_server_info_evicts_volatile_keys(struct kw_text memory) {
    return !kw_text_contains(memory, "\nmaxmemory:0\r") && kw_text_contains(memory, "\nmaxmemory_policy:volatile");
}
