/* The command filter, which every command passes before the server looks it up. */
#pragma once

#include "module/server/api.h"

#define KW_LARGE_TAG "KW.LARGE:" /* precedes a command that must be returned if it is rejected */

void kw_filter_init(void);
rm_filter_fn kw_filter_run;
/* Call it once per iteration of the event loop. */
void kw_filter_on_loop(void);
/* Ends the reservation of the flush that has waited for this. */
void kw_filter_on_flush(void);
/* Applies the deferred effects of the last command, unless it has failed. Call it before and after each sleep. */
void kw_filter_settle(void);
/* Turns the filter off for the rest of the running script. */
void kw_filter_enter(void);
