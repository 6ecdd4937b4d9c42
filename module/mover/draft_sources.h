/* The source's side of drafts (module/txn/emulator/draft.c). All of it is in memory. Main thread only. */
#pragma once

#include "module/parts/parts.h"

/* See `read_draft` in module/txn/step/server_table.h. */
enum kw_part_progress kw_draft_sources_read(struct kw_part *part, struct kw_text name, struct kw_text *cursor,
                                            bool is_locked);
/* Forgets the drafts that their proxies have abandoned. Call it from the periodic timer. */
void kw_draft_sources_tick(void);
/* Forgets all drafts. Call it when keys may have changed without an event. */
void kw_draft_sources_forget(void);
