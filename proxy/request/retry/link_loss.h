/* Resends or fails the requests of a lost link, as order/outcome.h decides. Worker thread only. */
#pragma once

struct kw_link;

/* Takes all requests off a link that is closing. `why` is the cause, for error replies. */
void kw_link_loss_settle(struct kw_link *link, const char *why);
