/* What the coordinator and the module agree on about drafts. See docs/internals/transactions.md#large-values. */
#pragma once

#define KW_DRAFT_KIND   "draft:" /* follows keyway:{TAG} in a draft's name */
#define KW_DRAFT_CURSOR ",~"     /* starts the cursor of a source that is being followed */

enum { KW_DRAFT_LIFETIME_MS = 10 * 1000 }; /* after its last step, on both nodes */
