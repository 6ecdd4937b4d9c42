/*
 * A survey asks the primaries which slots they have (lua/scripts/database/claims.lua), and holds back a database's
 * cross-slot transactions (module/txn/node/flush_hold.h). A command for all shards runs between two surveys. They show
 * whether a key can have moved, or a transaction can have run, in the meantime. The proxy's own topology may be
 * outdated, and only says whom to ask. Worker thread only.
 */
#pragma once

#include "base/args.h"
#include "cluster/slot_set.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"

enum { KW_SURVEY_HOLD_MS = 1000, KW_SURVEY_LONGEST_HOLD_MS = 10000, KW_SURVEY_ALL_DATABASES = -1 };
enum { KW_SURVEY_ERROR_SIZE = 400 };

struct kw_survey {
    uint32_t holders[KW_SLOT_COUNT]; /* a hash of the processes that own or import the slot */
    struct kw_slot_set owned, open;
    uint64_t epochs;  /* their sum */
    uint64_t holds;   /* a digest of their serials and processes, or 0 if there are none */
    bool is_draining; /* some node may still have a transaction */
};

/* The surveys of one command. It must be the first field of the broadcast's context. */
struct kw_survey_series {
    struct kw_async_steps steps;
    int database;      /* whose transactions are held back, or KW_SURVEY_ALL_DATABASES */
    int slot;          /* the only slot with keys of the database, which then needs no holds; or -1 */
    uint64_t since_ms; /* wall clock; transactions that began earlier pass the holds. 0 holds back all of them. */
    char hold_id[17];
    struct kw_args nodes, targets; /* owned; addresses of the surveyed nodes, and of the targets that they named */
    uint64_t incomplete_us;        /* since when surveys have missed a node, or 0 */
    struct kw_survey last;         /* the last complete one */
};

void kw_survey_series_init(struct kw_survey_series *series, int database, int slot);
void kw_survey_series_deinit(struct kw_survey_series *series);

/* Writes a survey to `frame`, and returns how to broadcast it. With `hold_ms` 0, it releases the holds. */
struct kw_broadcast_options kw_survey_build(struct kw_survey_series *series, int hold_ms, struct kw_str *frame);

/* Likewise, but only releases the holds. The replies mean nothing. */
struct kw_broadcast_options kw_survey_build_release(struct kw_survey_series *series, struct kw_str *frame);

/*
 * Writes a request that a primary answers between two batches of a slot migration, and returns its options without the
 * nodes. The keys that the primary had sent before are then safe on their target. The reply means nothing.
 */
struct kw_broadcast_options kw_survey_build_batch_wait(struct kw_str *frame);

/* Selects the nodes of the last survey, for struct kw_broadcast_options. */
bool kw_survey_has_reached(const struct kw_node *node, const void *series);

/* Returns the text of the first part's error, without its "-" and its line end, or NULL if no part has failed. */
const char *kw_survey_find_error(const struct kw_request_group *group, char text[KW_SURVEY_ERROR_SIZE]);

enum kw_survey_result {
    KW_SURVEY_COMPLETE,
    KW_SURVEY_REPEAT,    /* a slot's owner or target is not among the nodes */
    KW_SURVEY_TIMED_OUT, /* that has lasted for 'request-timeout'; reply with KW_SURVEY_ERROR */
};

#define KW_SURVEY_ERROR                                                                                                \
    "CLUSTERDOWN Some slots had no reachable owner within 'request-timeout'. The command did not run."

/* Reads the nodes' replies into `survey`, which must be all zeros. The caller then stores a complete one in `last`. */
enum kw_survey_result kw_survey_read(struct kw_worker *worker, const struct kw_request_group *group,
                                     struct kw_survey *survey);

/* Returns true if a transaction can have run between the last survey and this one, or a primary has changed. */
bool kw_survey_has_lapsed(const struct kw_survey_series *series, const struct kw_survey *survey);
