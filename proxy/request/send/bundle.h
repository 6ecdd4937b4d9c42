/* Writes the bundles that order/bundle.h plans, and reads their replies. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/*
 * Sends a parked request together with the later ones for its slot. Returns false, and leaves it parked, if it must be
 * sent alone.
 */
bool kw_request_bundle_send(struct kw_link *link, struct kw_request *first);
