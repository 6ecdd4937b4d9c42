/*
 * Decides for how long a proxy may trust its ACL users.
 *
 * An administrator revokes a permission while a proxy is frozen. The metadata leader stops waiting for that proxy, and
 * the administrator gets OK. When the proxy resumes, its workers find commands in their sockets before its main thread
 * has heard of the change. The workers therefore serve only while the main thread keeps noting the time. After a stall,
 * that thread first reads the users again. A proxy that cannot reach the service keeps serving.
 *
 * Times are monotonic milliseconds. No I/O.
 */
#pragma once

#include "base/base.h"

/* Initialize `noted_ms` with the current time, and the rest with zeros. */
struct kw_acl_freshness {
    uint64_t noted_ms;
    uint64_t give_up_ms; /* until when it tries to read the users after a stall; 0: it need not */
    bool was_connected;  /* to a leader, at `noted_ms` */
    bool is_read_recent; /* the last read has started after the last stall */
};

/* Call it far more often than every KW_USERS_STALL_MS. Returns true if the users must be read again. */
bool kw_acl_freshness_note_time(struct kw_acl_freshness *freshness, uint64_t now_ms, bool is_connected);

/* Report the start and the success of a linearizable read. Only one may be in flight. */
void kw_acl_freshness_begin_read(struct kw_acl_freshness *freshness);
void kw_acl_freshness_end_read(struct kw_acl_freshness *freshness);

/* Returns the time from which no command may run with the current users. It is 0 while they must be read again. */
uint64_t kw_acl_freshness_deadline_ms(const struct kw_acl_freshness *freshness);
