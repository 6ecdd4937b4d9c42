/*
 * The steps of a cross-slot transaction that need no Lua: locking, batches, the transaction record, and recovery.
 * docs/decisions/0015-cross-slot.md describes the protocol, and cluster/txn/steps.c writes the requests.
 *
 * The steps keep no state, and reach the server only through a table of functions. The simulator
 * (tests/unit/cluster/test_txn_sim.c) and the fuzzer supply their own.
 */
#ifndef KW_MODULE_STEPS_H
#define KW_MODULE_STEPS_H

#include "module/module.h"

enum { KW_STEP_MAX_CALL_ARGS = 8 };

typedef struct {
    /*
     * Runs a command with the module's permissions, regardless of maxmemory. argv[0] is null-terminated. Returns the
     * reply in RESP2, which is valid until the step ends.
     */
    kw_text (*call)(const kw_text *argv, size_t argc);
    /* Runs a client's command, and adds its raw reply to the step's as one string. `frame` may be malformed. */
    void (*run)(kw_text frame, int resp, bool writes);
    /* Returns the server's error in RESP2 if it is above maxmemory. `key` is a missing key in a local slot. */
    kw_text (*check_memory)(kw_text key);
    /* Returns why the node cannot take locks now, as a status of KW.ENTER, or NULL. One reason is `reserved`. */
    const char *(*obstacle)(bool reserved);
    /* Returns the name of the slot's lock hash, or an empty text if it certainly has none. A write invalidates it. */
    kw_text (*lock_hash)(int slot);
    /* Unblocks the clients that would push to the key. */
    void (*unblock)(kw_text key);
    /* See kw_reservation_set() and kw_reservation_blocks(). */
    void (*reserve)(int slot, uint64_t since_ms, uint64_t ttl_ms);
    bool (*is_reserved)(int slot, uint64_t since_ms);
    long long (*now_ms)(void); /* wall clock */

    /* These build the step's reply. An error is one line, without its leading '-'. */
    void (*reply_array)(size_t length);
    void (*reply_text)(kw_text text);
    void (*reply_integer)(long long number);
    void (*reply_error)(const char *text);
} kw_step_server;

/* Runs a step, and always replies. `argv` starts with the name of the step, and is not trusted. */
void kw_step_run(const kw_step_server *server, const kw_text *argv, size_t argc);

#endif
