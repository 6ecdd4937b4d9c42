/* The view that one node of a local cluster has of itself and of the others. Main thread. */
#ifndef KW_CLI_LOCAL_VIEW_H
#define KW_CLI_LOCAL_VIEW_H

#include <stdbool.h>
#include <stdint.h>

#include "base/str.h"
#include "cli/lib/local_state.h"
#include "cli/lib/meta_link.h"

enum { KW_CLI_LOCAL_SLOTS = 16384, KW_CLI_LOCAL_ID_LEN = 40 };

struct kw_cli_local_view {
    bool reachable;         /* if false, only `error` is valid */
    bool loading;           /* it is loading its data, so the fields after `error` are invalid */
    char error[256];        /* its first error reply, such as "NOAUTH ...", or "" */
    bool primary;           /* false for a replica */
    bool spare;             /* it is not in the cluster; set only by kw_cli_local_survey_read */
    bool state_ok;          /* cluster_state is ok */
    bool link_up;           /* the replication link is up; always true for a primary */
    bool peers_settled;     /* no known node is failing or in handshake */
    unsigned known_nodes;   /* including itself */
    unsigned slots_ok;      /* slots that it considers served */
    unsigned slot_count;    /* slots that it owns */
    unsigned replica_count; /* connected replicas of a primary */
    uint16_t primary_port;  /* of a replica's primary; 0 if unknown */
    long long offset;       /* replication offset */
    char id[KW_CLI_LOCAL_ID_LEN + 1];
    struct kw_str slots; /* owned; its slot ranges, such as "0-5460 7000" */
};

enum { KW_CLI_LOCAL_WHY_SIZE = 160 };

/* Calls kw_cli_meta_view_read for a port on this host. */
void kw_cli_local_meta_view_read(struct kw_cli_meta_view *view, uint16_t port, const char *secret);

/* Queries the node on `port`. Overwrites `view`, so deinit a previous result first. */
void kw_cli_local_view_read(struct kw_cli_local_view *view, uint16_t port);
void kw_cli_local_view_deinit(struct kw_cli_local_view *view);

/* Returns true if the node is healthy, and is either a spare or sees a healthy cluster. */
bool kw_cli_local_view_settled(const struct kw_cli_local_view *view);

/* The views of all nodes. Commands add and remove nodes, so only the cluster itself knows which ones belong to it. */
struct kw_cli_local_survey {
    struct kw_cli_local_view *views; /* owned; one per node */
    unsigned count;
    struct kw_str nodes; /* owned; CLUSTER NODES of the first primary with slots; empty if there is none */
    unsigned shards, replicas, spares;
};

/* Queries the running nodes. Replaces `survey`, which must be zeroed or have an earlier result. */
void kw_cli_local_survey_read(struct kw_cli_local_survey *survey, const struct kw_cli_local_state *state);
void kw_cli_local_survey_deinit(struct kw_cli_local_survey *survey);

/* Calls `each` for every slot range that the node owns. Both bounds are inclusive. */
void kw_cli_local_view_each_range(const struct kw_cli_local_view *view,
                                  void (*each)(void *arg, unsigned first, unsigned last), void *arg);

#endif
