/*
 * Drops the CAS option of VADD. With it, a node searches in a thread and writes later, when the module's filter can no
 * longer reject the command. If the key has moved by then, the node acknowledges the write without applying it. The
 * option does not change the reply. Call on the worker's thread, with contiguous arguments.
 */
#ifndef KW_PROXY_DISPATCH_VADD_H
#define KW_PROXY_DISPATCH_VADD_H

#include <stdbool.h>

#include "proxy/dispatch/key_mapping.h"

/* Returns true if the VADD has the option. A key, element or attribute named CAS does not count. */
bool kw_vadd_has_cas(const struct kw_call *call);

/* Rewrites the VADD without the option. The contract is that of kw_mapped_command_init(). */
bool kw_vadd_drop_cas(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error);

#endif
