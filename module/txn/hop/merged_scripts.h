/* Runs the scripts of several requests in one first hop. */
#pragma once

#include "module/txn/step/step.h"

/* The state of a hop with several scripts. */
struct kw_merged_scripts {
    long long started_ms;
    long long min_time_us; /* for the current script's calls of TIME */
    size_t reply_bytes;    /* of the calls of the finished scripts */
    size_t deferred_bytes; /* their part of `deferred` */
    bool owes_writes;      /* a later hop must run some of those writes */
};

/* Call this before each command, while the previous one still has its journal. Returns false to skip the rest. */
bool kw_merged_scripts_admit_next(struct kw_hop *h);
/* Journals the deferred writes of the finished scripts, for a first hop that commits with a suspended one. */
void kw_merged_scripts_pass_on_writes(struct kw_hop *h);
/* Runs those writes in a later hop. Returns false, and suspends the script, if some of them need another hop. */
bool kw_merged_scripts_run_owed_writes(struct kw_hop *h);
