/* A primary's side of seals: it opens and ends the proxies' batches. seal_rule.h has the rules. Main thread only. */
#pragma once

#include "module/server/api.h"

#define KW_ENDMARK_COMMAND "kw.endmark"

void kw_seal_primary_init(rm_context *context);
void kw_seal_primary_print_info(rm_info_context *info);

rm_command_fn kw_seal_primary_mark_command; /* KW.MARK number [opening] */
rm_command_fn kw_seal_primary_end_command;  /* KW.ENDMARK seal */

/* Call it from the filter for each KW.MARK. */
void kw_seal_primary_before_mark(rm_command *mark);

/* The server's events. The lease must have seen them first. */
void kw_seal_primary_on_role_change(void);
void kw_seal_primary_on_loading(void);
void kw_seal_primary_on_primary_link(void);
