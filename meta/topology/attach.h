/* The commands that attach and detach a cluster. */
#ifndef KW_META_TOPOLOGY_ATTACH_H
#define KW_META_TOPOLOGY_ATTACH_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_attach_feature;

#endif
