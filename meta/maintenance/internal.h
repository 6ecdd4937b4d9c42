/* The state and functions that the files in meta/maintenance/ share. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/table.h"
#include "meta/maintenance/maintenance.h"

enum { KW_MAINTENANCE_TIMEOUT_MS = 2000, KW_MAINTENANCE_PROBE_MS = 5000, KW_MAINTENANCE_ERROR_SIZE = 256 };

enum kw_settings_mode { KW_SETTINGS_UNKNOWN, KW_SETTINGS_MANAGED, KW_SETTINGS_RESTORED };

/* A stored setting that a server process has not accepted yet. */
struct kw_due_setting {
    uint64_t version;
    bool sent; /* its reply is outstanding */
};

/* The known state of one server process. A restart resets it. */
struct kw_maintained_process {
    char run_id[KW_RUN_ID_LEN + 1];
    enum kw_settings_mode mode;
    bool rewrite_pending;
    bool configured;            /* this or an earlier leader has applied the managed settings */
    bool stored_applied;        /* the last step for the stored settings succeeded */
    bool aof_deferred;          /* see may_enable_aof() */
    uint64_t stored_version;    /* stored settings up to this version are either applied or in `due` */
    struct kw_due_setting *due; /* owned; in the order in which they are sent */
    size_t due_count;
    uint64_t mode_retry_ms, mode_check_ms, stored_retry_ms, probe_due_ms;
    uint64_t spread_version;                  /* of the 'channels-spread' that its module has */
    unsigned script_failures, write_failures; /* consecutive probes */
};

struct kw_maintained_node {
    struct kw_table_node entry; /* by ID */
    struct kw_maintenance *maint;
    char id[KW_TOPO_ID_LEN + 1];
    char address[KW_TOPO_HOST_MAX + 16];
    int slot;                     /* any slot that it owns, or -1 */
    struct kw_control_link *link; /* owned; may be NULL */
    bool reconnect, closing;
    bool release_pending;
    uint64_t catch_up_until_ms, hold_until_ms, save_retry_ms;
    struct kw_maintained_process process;
    struct kw_str problems[KW_PROBLEM_KINDS]; /* owned; the node's errors, empty if there is none */

    /* The running step. */
    void (*finish)(struct kw_maintained_node *node); /* NULL: idle */
    unsigned pending;                                /* outstanding replies */
    bool interrupted;                                /* a command was refused or lost, or the node was busy */
    char error[KW_MAINTENANCE_ERROR_SIZE];           /* the first error reply */
    char write_error[KW_MAINTENANCE_ERROR_SIZE];     /* why the probe's write was rejected */
    char probed_user[KW_MAINTENANCE_ERROR_SIZE / 2];
    uint64_t probe_sent_ms;
    enum kw_settings_mode target_mode;
    struct kw_str info; /* owned */
};

struct kw_maintenance {
    uv_loop_t *loop;
    struct kw_maintenance_options options;
    struct kw_table nodes;
    kw_maintenance_released_fn *released; /* NULL: no release is running */
    void *released_ctx;
    bool release_waits; /* also for nodes that are not known to be running */
    uint64_t release_deadline_ms, sweep_ms;
};

/* ---- maintenance.c */

/* Returns the node after `node`, the first one if that is NULL, or NULL after the last. */
struct kw_maintained_node *kw_maintenance_next_node(const struct kw_maintenance *maint,
                                                    const struct kw_maintained_node *node);
struct kw_maintained_node *kw_maintenance_find_node(const struct kw_maintenance *maint, const char *id);
/* Returns NULL if the node is not known to be running. */
const struct kw_probe *kw_maintenance_running_probe(const struct kw_maintained_node *node);
/* Starts a step. Send its commands, then call kw_maintenance_complete_command(). `finish` runs after the last reply. */
void kw_maintenance_begin_step(struct kw_maintained_node *node, void (*finish)(struct kw_maintained_node *node));
void kw_maintenance_complete_command(struct kw_maintained_node *node);
void kw_maintenance_send_command(struct kw_maintained_node *node, kw_control_link_reply_fn *on_reply, int argc,
                                 const char **argv, const size_t *lens);
/* Records a failure in the running step. Returns true if the command succeeded. */
bool kw_maintenance_check_reply(struct kw_maintained_node *node, const redisReply *reply);
/* Handles the end of a command. If the step ends with it, the next one starts. */
void kw_maintenance_after_reply(struct kw_maintained_node *node);
void kw_maintenance_on_plain_reply(void *ctx, const redisReply *reply);
/* Updates the problem and the retry time from the step that has ended. Returns true if the step succeeded. */
bool kw_maintenance_record_outcome(struct kw_maintained_node *node, enum kw_node_problem kind, uint64_t *retry_ms);

/* ---- problem.c */

/* Works as kw_maintenance_problem_report() does. */
void kw_maintenance_problem_set(struct kw_maintained_node *node, enum kw_node_problem kind, const char *error);

/* ---- mode.c */

void kw_maintenance_mode_begin_change(struct kw_maintained_node *node, enum kw_settings_mode mode);

/* ---- settings.c */

/* Continues from the record of the node's process, if there is one. */
void kw_maintenance_settings_load_progress(struct kw_maintained_node *node, const struct kw_probe *probe);
/* Writes the record if it is out of date. A write that fails is repeated later. */
void kw_maintenance_settings_save_progress(struct kw_maintained_node *node);
/* Deletes the records of nodes that have left the map. */
void kw_maintenance_settings_sweep_progress(struct kw_maintenance *maint);
/* Starts the step that sends the due settings. */
void kw_maintenance_settings_begin(struct kw_maintained_node *node, const struct kw_probe *probe);
/* Returns true if that step should run now. */
bool kw_maintenance_settings_are_due(const struct kw_maintained_node *node, const struct kw_probe *probe,
                                     uint64_t now_ms);

/* ---- write_probe.c */

void kw_maintenance_write_probe_begin(struct kw_maintained_node *node);
