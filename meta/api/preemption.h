/*
 * Gives an operator's command priority over an automatic slot migration (meta/migration/affinity.h). The operator
 * cannot foresee one, so it must not make a command or a playbook fail. Loop thread only.
 */
#pragma once

#include "meta/api/api.h"

/*
 * Returns false unless an automatic migration is running. Otherwise, cancels it, defers the reply, and runs the handler
 * again once the migration has finished its open slots. If that takes several seconds, replies with TRYAGAIN instead.
 * The command must have KW_API_RERUN.
 */
bool kw_api_preemption_start(struct kw_api_call *call);
