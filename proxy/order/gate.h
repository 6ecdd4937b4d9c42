/*
 * Decides whether a client's next command may start. A pass (pass.h) orders only the requests that go to nodes. It sees
 * neither a command that the proxy runs itself, nor the gaps between the steps of one. Such a command takes turns with
 * its client's other commands instead: while the gate is closed, the session leaves the input unread.
 *
 *   What a command is                             It waits for the earlier ones   The later ones wait for it
 *   --------------------------------------------  ------------------------------  --------------------------
 *   KW_REQF_EXCLUSIVE                             in a pass, if it goes to a node yes
 *   KW_REQF_STEPS                                 if its first step does          yes
 *   Local, KW_WHEN_IMMEDIATE                      no                              no
 *   Local, KW_WHEN_IDLE                           yes                             no
 *   Local, KW_WHEN_ALONE                          yes                             yes
 *   A broadcast on the links of the admin user    yes                             yes
 *   Local or a broadcast, from a strict client    yes                             yes
 *   It needs a result of the earlier ones         yes                             no
 *   It is planned again: see families/replay.h    yes                             yes
 *
 * The limits on a client's memory, its quotas and CLIENT PAUSE are no matter of order: see session/flow_control.h.
 */
#pragma once

#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"

enum { KW_ORDER_GATE_FLAGS = KW_REQF_EXCLUSIVE | KW_REQF_STEPS };

/* Returns true if no command may start. Only a reply opens the gate, but a replay can empty the queue without one. */
static inline bool kw_order_gate_is_closed(const struct kw_pipeline *pipeline) {
    return pipeline->order.has_exclusive || (pipeline->order.awaits_all && pipeline->queue_head);
}

/* Applies the KW_ORDER_GATE_FLAGS of a request in the reply queue. Call it again whenever they change. */
void kw_order_gate_apply(const struct kw_request *req);
/* Reports that a request with KW_REQF_EXCLUSIVE is leaving the reply queue. */
void kw_order_gate_note_exclusive_end(struct kw_pipeline *pipeline);
/* Reports that the last reply has left the queue. */
static inline void kw_order_gate_note_idle(struct kw_pipeline *pipeline) {
    pipeline->order.awaits_all = false;
}

/* For a command that needs a result of the earlier ones. Returns true if it must start again when the gate opens. */
bool kw_order_gate_awaits_earlier(struct kw_pipeline *pipeline);

/* Who runs a command that is not simply forwarded. */
enum kw_order_gate_runner { KW_GATE_LOCAL, KW_GATE_BROADCAST };

/* Does the same for such a command, if the table says that it waits. */
bool kw_order_gate_must_wait(struct kw_pipeline *pipeline, const struct kw_command *cmd,
                             enum kw_order_gate_runner runner);
/* Call it once that command has started. */
void kw_order_gate_note_started(struct kw_pipeline *pipeline, const struct kw_command *cmd,
                                enum kw_order_gate_runner runner);
