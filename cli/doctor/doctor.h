/*
 * Collects the findings of `keyway-cli doctor`. A finding has a fault, a subject and an optional command that fixes it.
 * doctor/findings.c has the text for each fault, and prints one sentence per fault. Main thread.
 */
#pragma once

#include <jansson.h>

#include "base/str.h"
#include "cli/connect/node_pool.h"
#include "cli/inspect/certificates.h"

/* In the order of the report: faults that lose data or block clients come first. */
enum kw_cli_fault {
    KW_FAULT_DOWN,
    KW_FAULT_HOST_DOWN,
    KW_FAULT_LOADING,
    KW_FAULT_RESTORE,
    KW_FAULT_NO_LEASE,
    KW_FAULT_WRITES,
    KW_FAULT_FEW_REPLICAS,
    KW_FAULT_SAFETY_STEP,
    KW_FAULT_RESTART,
    KW_FAULT_PARKED,
    KW_FAULT_CERTIFICATE_EXPIRED,
    KW_FAULT_METADATA,
    KW_FAULT_NODE_ACCESS,
    KW_FAULT_FAILOVER_PAUSED,
    KW_FAULT_NO_OWNER,
    KW_FAULT_UNREACHABLE,
    KW_FAULT_BUSY,
    KW_FAULT_SLOW_COMMAND,
    KW_FAULT_NO_REPLICA,
    KW_FAULT_NO_IN_SYNC,
    KW_FAULT_STUCK,
    KW_FAULT_NO_CANDIDATE,
    KW_FAULT_NOT_SAVED,
    KW_FAULT_SAVE_FAILED,
    KW_FAULT_NO_LINK,
    KW_FAULT_FULL_SYNC,
    KW_FAULT_REPLICA_LAG,
    KW_FAULT_OPEN_SLOT,
    KW_FAULT_SCRIPTS,
    KW_FAULT_MODULE_MISSING,
    KW_FAULT_MIXED_PRODUCTS,
    KW_FAULT_DUMP_FORMAT,
    KW_FAULT_SETTING_DRIFT,
    KW_FAULT_FULL,
    KW_FAULT_HOST_FULL,
    KW_FAULT_DISK_LOW,
    KW_FAULT_MEMORY_HIGH,
    KW_FAULT_CPU_HIGH,
    KW_FAULT_EVICTS_WORK,
    KW_FAULT_CLIENTS,
    KW_FAULT_CLOCK,
    KW_FAULT_CERTIFICATE_EXPIRING,
    KW_FAULT_BACKUP_LOG,
    KW_FAULT_SAME_HOST, /* this one and the rest are recommendations */
    KW_FAULT_DURABILITY,
    KW_FAULT_UNMANAGED,
    KW_FAULT_LOCAL_BACKUPS,
    KW_FAULT_BACKUP_LOG_GAP,
    KW_FAULT_HOST_DRAINED,
    KW_FAULT_CROSS_SLOT,
    KW_FAULT_MODULE_ADVISED,
    KW_FAULT_EVICTS,
    KW_FAULT_NO_LIMIT,
    KW_FAULT_UNEVEN_SLOTS,
    KW_FAULT_UNEVEN_KEYS,
    KW_FAULT_UNEVEN_MEMORY,
    KW_FAULT_BIG_KEY,
    KW_FAULT_LIMITER,
    KW_FAULT_LOCK,
    KW_FAULT_LIBRARY_STATE,
    KW_FAULT_UNTESTED_SERVER,
    KW_FAULT_SERVER_VERSION,
    KW_FAULT_PROXY_VERSION,
    KW_FAULT_NOT_FINALIZED,
    KW_FAULT_FORK,
    KW_FAULT_HUGE_PAGES,
    KW_FAULTS
};

/* Counts from a sample of one node's keys. */
struct kw_cli_doctor_sample {
    unsigned queues;   /* lists and streams */
    unsigned expiring; /* locks and rate limit counters that have a TTL */
};

struct kw_cli_doctor {
    struct kw_cli_node_pool *pool;        /* borrowed */
    redisReply **infos;                   /* owned; INFO of each node, or NULL if it is unreachable */
    struct kw_cli_doctor_sample *samples; /* owned; one per node */
    json_t *findings[KW_FAULTS];          /* owned; arrays that are sorted by subject, or NULL */
    struct kw_str skipped;                /* checks that could not run, one per line */
    unsigned long long keys, sampled;
    redisReply *shards, *nodes;              /* owned; the replies to KEYWAY SHARDS and KEYWAY NODES, or NULL */
    redisReply *status;                      /* owned; the reply to KEYWAY STATUS, or NULL */
    struct kw_cli_certificates certificates; /* owned */
    unsigned proxies;
    struct kw_str users; /* that the proxies run client commands as, each terminated by NUL */
    unsigned unavailable_slots;
    bool is_attached; /* to the metadata service, which requires the module */
};

/* Returns a node's INFO text, which is borrowed, or "" if the node did not respond. */
const char *kw_cli_doctor_info(const struct kw_cli_doctor *doctor, unsigned node);

/* Returns true if the primary at `address` has replicas, and findings about their hosts report them all as down. */
bool kw_cli_doctor_hosts_explain_replicas(const struct kw_cli_doctor *doctor, const char *address);

/* Adds a finding. `subject` is usually an address. `detail` and `command`, the suggested fix, may be NULL. */
void kw_cli_doctor_findings_add(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const char *subject,
                                const char *detail, const char *command);
/* Adds a finding for a Redis node. `command` is a Redis command to run on that node. */
void kw_cli_doctor_findings_add_node(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, unsigned node,
                                     const char *detail, const char *command);

/* Call it before the checks that put load on the nodes. */
void kw_cli_doctor_nodes_check_cpu(struct kw_cli_doctor *doctor);
/* The first fills in `samples`, which the second uses. */
void kw_cli_doctor_shards_check(struct kw_cli_doctor *doctor);
void kw_cli_doctor_nodes_check(struct kw_cli_doctor *doctor);
/* Call it last, because it takes long enough for `infos` to become stale. */
void kw_cli_doctor_shards_check_large_keys(struct kw_cli_doctor *doctor);

/* Prints the findings. Returns the number of problems, which excludes recommendations. */
unsigned kw_cli_doctor_findings_report(const struct kw_cli_doctor *doctor);
