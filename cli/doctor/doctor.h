/*
 * What `keyway-cli doctor` finds. Checks add findings: a fault, what has it, and what to type. The words for each fault
 * are rows of a table (doctor/output.c), which puts all that have the same one into one sentence. Main thread.
 */
#ifndef KW_CLI_DOCTOR_DOCTOR_H
#define KW_CLI_DOCTOR_DOCTOR_H

#include <jansson.h>

#include "base/base.h"
#include "base/str.h"
#include "cli/lib/node_pool.h"

/* In the order in which they are told: what costs data or stops clients comes first. */
enum kw_cli_fault {
    KW_FAULT_DOWN,
    KW_FAULT_METADATA,
    KW_FAULT_NO_OWNER,
    KW_FAULT_NO_ANSWER,
    KW_FAULT_NO_REPLICA,
    KW_FAULT_NOT_SAVED,
    KW_FAULT_SAVE_FAILED,
    KW_FAULT_NO_LINK,
    KW_FAULT_COPYING,
    KW_FAULT_BEHIND,
    KW_FAULT_OPEN_SLOT,
    KW_FAULT_SCRIPTS,
    KW_FAULT_MODULE_MISSING,
    KW_FAULT_MIXED_PRODUCTS,
    KW_FAULT_DUMP_FORMAT,
    KW_FAULT_SETTING_DRIFT,
    KW_FAULT_FULL,
    KW_FAULT_MACHINE_FULL,
    KW_FAULT_EVICTS_WORK,
    KW_FAULT_CLIENTS,
    KW_FAULT_CLOCK,
    KW_FAULT_SAME_MACHINE, /* from here on only advice */
    KW_FAULT_EARLY_RESYNC,
    KW_FAULT_MODULE_ADVISED,
    KW_FAULT_EVICTS,
    KW_FAULT_NO_LIMIT,
    KW_FAULT_UNEVEN_SLOTS,
    KW_FAULT_UNEVEN_KEYS,
    KW_FAULT_UNEVEN_MEMORY,
    KW_FAULT_BIG_KEY,
    KW_FAULT_LIMITER,
    KW_FAULT_LOCK,
    KW_FAULT_SERVER_VERSION,
    KW_FAULT_PROXY_VERSION,
    KW_FAULT_FORK,
    KW_FAULT_HUGE_PAGES,
    KW_FAULTS
};

struct kw_cli_finding {
    enum kw_cli_fault fault;
    char *subject; /* own: what has it, mostly an address */
    char *detail;  /* own; "" none */
    char *command; /* own: what to type; "" none */
};

/* What a sample of a node's keys says of it. */
struct kw_cli_doctor_sample {
    unsigned work;   /* lists and streams: queues, most likely */
    unsigned expire; /* locks and counters of limiters, with a TTL */
};

struct kw_cli_doctor {
    struct kw_cli_fleet *fleet;           /* ref */
    redisReply **infos;                   /* own; INFO of each node, NULL where there is none */
    struct kw_cli_doctor_sample *samples; /* own; of each node */
    struct kw_cli_finding *list;          /* own */
    size_t count, room;
    struct kw_str unseen; /* what could not be looked at, a line each */
    unsigned long long keys, sampled;
    unsigned proxies;
    unsigned unavailable_slots;
    bool cross_slot_writes; /* the metadata service has enabled them */
};

/* The text of INFO of a node; "" where there is none. Borrowed. */
const char *kw_cli_doctor_info(const struct kw_cli_doctor *doctor, unsigned node);

/* `command` and what follows it (printf) may be NULL. */
void kw_cli_doctor_add(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const char *subject, const char *detail,
                       const char *command, ...) KW_PRINTF(5, 6);
/* The same for a Redis node, where `command` is one of Redis's. */
void kw_cli_doctor_add_node(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, unsigned node, const char *detail,
                            const char *command, ...) KW_PRINTF(5, 6);
void kw_cli_doctor_unseen(struct kw_cli_doctor *doctor, const char *fmt, ...) KW_PRINTF(2, 3);

/* The checks. */
void kw_cli_doctor_look_at_nodes(struct kw_cli_doctor *doctor);
void kw_cli_doctor_look_at_shards(struct kw_cli_doctor *doctor);
void kw_cli_doctor_look_at_keys(struct kw_cli_doctor *doctor);
void kw_cli_doctor_check_settings(struct kw_cli_doctor *doctor);
void kw_cli_doctor_check_resync_delay(struct kw_cli_doctor *doctor);
void kw_cli_doctor_check_scripts(struct kw_cli_doctor *doctor);

/* By address, so that two looks read alike. */
void kw_cli_doctor_sort(struct kw_cli_doctor *doctor);

/* How many faults are more than advice. */
unsigned kw_cli_doctor_grave(const struct kw_cli_doctor *doctor);
void kw_cli_doctor_print(const struct kw_cli_doctor *doctor, unsigned width, struct kw_str *out);
json_t *kw_cli_doctor_json(const struct kw_cli_doctor *doctor); /* returns a new reference */

#endif
