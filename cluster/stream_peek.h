/*
 * The module's command that finds the streams with new entries, without reading them:
 *
 *   KW.STREAMS limit refresh_ms group consumer key id [key id ...] [VERSIONS]
 *
 * An ID is a number, `$`, or `>` for the position of the group. The reply is a flat array, with the index and the
 * result of each stream that is not idle. For `$`, the result is the last ID. Otherwise, it is the number of new
 * entries, or one of the values below.
 *
 * With VERSIONS, a string with eight bytes for each stream follows. Two peeks return the same version only if the
 * stream has not changed in between, and its group has delivered nothing.
 *
 * In a transaction, an ID of XREADGROUP can end with KW_PEEK_CONDITION and such a version in decimal. The command then
 * returns nil, and delivers nothing, unless each of its streams still has its version.
 */
#pragma once

#define KW_PEEK_CONDITION "@KW.VERSION:"
/* Reading after this ID returns nothing, but still gets the command's errors. */
#define KW_PEEK_MAX_ID "18446744073709551615-0"

enum { KW_PEEK_MAX_LIMIT = 1000 };

/* A reader waits this long for a lock. Most transactions hold theirs for a few round trips. */
enum { KW_PEEK_LOCK_WAIT_MS = 100 };

enum kw_peek_result {
    KW_PEEK_IDLE = 0,
    KW_PEEK_MANY = -1,    /* it has at least `limit` new entries */
    KW_PEEK_LOCKED = -2,  /* a transaction may be about to add some */
    KW_PEEK_STALLED = -3, /* it is locked, and its slot has had locks for KW_PEEK_LOCK_WAIT_MS */
    KW_PEEK_UNKNOWN = -4, /* only a real read can tell, which may get an error or a redirect */
    KW_PEEK_REFRESH = -5, /* it is idle, but a read must create the consumer or reset its idle time */
};
