/*
 * The dialect of the shards: how their brand and version differ from Redis 7.0 in the requests that the proxy parses or
 * rejects itself. There is one dialect per process. It is that of Redis 7.0 until kw_dialect_select() is called.
 */
#pragma once

#include "base/base.h"

enum kw_dialect_feature {
    KW_DIALECT_REDIS_BRAND,        /* known to be Redis, which lacks the commands that Valkey added */
    KW_DIALECT_HELLO_AUTH_FIRST,   /* HELLO applies SETNAME only after authentication, and rewords its NOAUTH */
    KW_DIALECT_LOGLEVEL_NOTHING,   /* CONFIG SET accepts "loglevel nothing" */
    KW_DIALECT_RESET_NO_EVICT,     /* RESET turns CLIENT NO-EVICT off */
    KW_DIALECT_WAIT_OWN_WRITES,    /* WAIT covers only the connection's own writes */
    KW_DIALECT_NOPERM_NAMES_USER,  /* ACL errors are reworded, and name the user */
    KW_DIALECT_UNSIGNED_CURSOR,    /* a SCAN cursor cannot be empty or negative, but may start with spaces */
    KW_DIALECT_SHORT_UNKNOWN,      /* the error for an unknown command omits an empty argument list */
    KW_DIALECT_SHORT_NOSCRIPT,     /* NOSCRIPT does not suggest EVAL */
    KW_DIALECT_NOAUTH_FIRST,       /* NOAUTH takes precedence over an unknown command or a wrong argument count */
    KW_DIALECT_NESTED_MULTI_FATAL, /* MULTI or WATCH inside MULTI aborts the transaction */
    KW_DIALECT_ADJACENT_QUOTES,    /* an argument of an inline command continues after a closing quote */
    KW_DIALECT_STRICT_CRLF,        /* each line of a multibulk request must end in CRLF */
    KW_DIALECT_FLUSH_SUSPENDS,     /* a synchronous flush runs in a thread, and suspends only its own connection */
    KW_DIALECT_EVICTS_LOADED,      /* a script that EVAL has brought can be evicted even after SCRIPT LOAD */
    KW_DIALECT_FREEZES_TIME,       /* TIME stands still within a script or a MULTI */
    KW_DIALECT_FEATURE_COUNT,
};

/* Selects the dialect of a server, such as "valkey" "9.1.2". An unknown name selects Redis 7.0's. Thread-safe. */
void kw_dialect_select(const char *name, const char *version);

/* Returns true if the selected dialect has the feature. Thread-safe. */
bool kw_dialect_has(enum kw_dialect_feature feature);

/* The error for an unknown script digest, between two string literals. */
#define KW_NOSCRIPT_BETWEEN(before, after)                                                                             \
    (kw_dialect_has(KW_DIALECT_SHORT_NOSCRIPT) ? before "NOSCRIPT No matching script." after                           \
                                               : before "NOSCRIPT No matching script. Please use EVAL." after)
#define KW_NOSCRIPT_ERROR KW_NOSCRIPT_BETWEEN("", "")
