/*
 * The follower's record in the metadata service (cluster/backup_log.h). Monitoring reads it, and it keeps a second
 * follower away, because a node schedules one cut at a time. Main thread.
 */
#pragma once

#include "cli/backup/follow/upload.h"
#include "cli/connect/meta.h"

/* Set the first three members, and leave the rest zero. */
struct kw_follower_record {
    struct kw_cli_meta_link *meta;  /* borrowed */
    struct kw_log_writer *writer;   /* borrowed */
    const struct kw_upload *upload; /* borrowed */
    bool names_this_log;            /* it did when it was claimed */

    /* Private. */
    char owner[64];
    int64_t started_ms;
    uint64_t written_ms;
};

/* Checks that no other follower runs. Returns false after reporting an error. */
bool kw_follower_record_check(struct kw_follower_record *record);

enum kw_follower_record_urgency { KW_FOLLOWER_RECORD_IF_DUE, KW_FOLLOWER_RECORD_NOW, KW_FOLLOWER_RECORD_LAST };

/* An unavailable service is not an error. Returns false after reporting that another follower has taken over. */
bool kw_follower_record_write(struct kw_follower_record *record, const char *obstacle,
                              enum kw_follower_record_urgency urgency);
