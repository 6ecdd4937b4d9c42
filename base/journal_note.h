/*
 * The notes that a coordinator and the hops of a long script exchange in its journal (module/txn/hop/journal.c). A note
 * is an entry at a position that no call has. Unlike a flag, it is ignored by a module or a proxy that does not know
 * it.
 *
 * The positions lie between those of key_copy.c, which count up, and those of merged_scripts.c, which count down.
 */
#pragma once

/* From the coordinator. The tag is the number of hops before which the script must not prefetch a whole list. */
#define KW_NOTE_PREFETCH_DELAY 0xC0000000U
/* From the coordinator. The script must fail unless the transaction has written. */
#define KW_NOTE_OVERDUE 0xC0000001U
/* A hop has prefetched a whole list. The tag is its position. The reply is how many uses make that worthwhile. */
#define KW_NOTE_PREFETCHED_LIST 0xC0000002U
/* The script has ended after at least that many uses. Only a coordinator that has sent a delay gets this. */
#define KW_NOTE_USED_LIST 0xC0000003U
/* The node has kept the script as a coroutine. The tag is its position. The reply is for the node's next hop. */
#define KW_NOTE_COROUTINE 0xC0000004U
/* From the coordinator. An operator has asked to end the script, so it fails at its next new call. */
#define KW_NOTE_ABORTED 0xC0000005U

/* In the position of an entry that is not a note, it means that the call has not run yet: see key_copy.c. */
#define KW_PROMISE_BIT (1U << 31)

#define KW_SCRIPT_OVERDUE_ERROR                                                                                        \
    "TIMEOUT The script was stopped because it kept switching between shards for longer than 'request-timeout'. "      \
    "Nothing was changed. Run `keyway-cli advice` to see how to keep its keys on one shard."
