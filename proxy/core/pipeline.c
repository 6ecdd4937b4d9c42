/* Maintains a worker's list of pipelines to flush. */
#include "proxy/core/pipeline.h"

#include "proxy/core/worker.h"

KW_INLINE void kw_pipeline_wake(struct kw_pipeline *pipeline) {
    if (pipeline->dirty) return;
    pipeline->dirty = true;
    pipeline->dirty_next = pipeline->worker->clients.dirty;
    pipeline->worker->clients.dirty = pipeline;
}
