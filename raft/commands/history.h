/* The event history as clients see it (raft/state/history/history.h). Runs on the loop's thread. */
#ifndef KW_RAFT_COMMANDS_HISTORY_H
#define KW_RAFT_COMMANDS_HISTORY_H

#include "raft/api/call.h"
#include "raft/state/history/history.h"

/* ---- history.c */
/* Writes the newest `count` events as in KEYWAY HISTORY. */
void kw_api_recent_events(struct kw_api_call *call, uint64_t count);

/* ---- history_text.c */
/* These return static text. */
const char *kw_event_name(enum kw_event_type type);
const char *kw_failover_outcome_name(unsigned outcome);
/* Returns true if the event indicates a failure or a risk. */
bool kw_event_is_warning(const struct kw_event *event);
/* Appends a sentence that describes the event. Its texts may contain any bytes. */
void kw_event_describe(struct kw_str *out, const struct kw_event *event);
/* Appends a duration such as "45s" or "1h 30m", rounded up to seconds. */
void kw_api_append_duration(struct kw_str *out, uint64_t ms);

#endif
