/* Records who has sent a flush, in the proxy's log and in the event history. Worker thread only. */
#pragma once

#include "cluster/flush_report.h"

struct kw_session;

/* Reports a flush that is about to run in the session's database. */
void kw_flush_event_report(struct kw_session *session, enum kw_flush_kind kind);

/* Does the same outside MULTI. Inside, the report waits for EXEC, which calls the second function. */
void kw_flush_event_report_or_queue(struct kw_session *session, enum kw_flush_kind kind);
void kw_flush_event_report_queued(struct kw_session *session);
